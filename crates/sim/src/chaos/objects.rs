//! S3 clients. An object appears whole, and every later request on any node sees it.
//!
//! Each client has its own folder, and sends each request to a random member.

use super::register::{Register, describe, random_word};
use super::{Response, Sim, Task, Workload, join_all, rows};
use crate::s3::{Key, sign_at};
use rayos_base::time::Duration;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;

/// The name of the bucket and of the access key.
const NAME: &str = "objects";
const PORT: u16 = 9000;
const CLIENTS: u64 = 3;
/// Enough that some objects rest through several faults.
const OBJECTS_PER_CLIENT: u64 = 8;
const CHUNK_BYTES: u64 = 64 << 10;
const SMALL_BYTES_MAX: u64 = 5000;
/// The minimum size of each part but the last.
const PART_BYTES_MIN: u64 = 5 << 20;
const REPLICAS: usize = 3;
const PAUSE_MAX: Duration = Duration::from_secs(2);
const READ_RETRY_DELAY: Duration = Duration::from_millis(20);
const HEALED_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Objects {
    key: OnceCell<Key>,
    expected: RefCell<BTreeMap<String, Register>>,
    /// An upload of two parts is expensive to simulate, so only some runs have one.
    is_large_upload_due: Cell<bool>,
}

pub(super) fn workload() -> Box<dyn Workload> {
    Box::new(Objects::default())
}

impl Workload for Objects {
    fn set_up<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            let node = sim.any_member();
            let answer = sim
                .exec(node, &format!("diststore keys create {NAME}"))
                .await?;
            let secret = answer.split_whitespace().last().ok_or("no secret key")?;
            self.key.get_or_init(|| Key(NAME, secret.into()));
            self.is_large_upload_due.set(sim.one_in(4));
            self.client(sim, node).call("PUT", "", "").await?;
            Ok(())
        })
    }

    fn run<'a>(&'a self, sim: &'a Sim) -> Task<'a> {
        Box::pin(async move {
            let mut clients: Vec<Task<'a>> = vec![Box::pin(self.read_new_objects(sim))];
            for folder in 0..CLIENTS {
                clients.push(Box::pin(self.run_client(sim, folder)));
            }
            join_all(clients).await;
        })
    }

    fn check<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            for node in sim.members() {
                let client = self.client(sim, node);
                sim.retry(HEALED_TIMEOUT, async || client.check_all().await)
                    .await?;
                sim.retry(HEALED_TIMEOUT, async || check_shards(sim, node).await)
                    .await?;
            }
            Ok(())
        })
    }

    fn clean_up<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            let node = sim.any_member();
            let client = self.client(sim, node);
            sim.retry(HEALED_TIMEOUT, async || client.empty_bucket().await)
                .await?;
            client.call("DELETE", "", "").await?;
            sim.exec(node, &format!("diststore keys delete {NAME}"))
                .await?;
            Ok(())
        })
    }
}

impl Objects {
    fn client<'a>(&'a self, sim: &'a Sim, node: usize) -> Client<'a> {
        Client {
            objects: self,
            sim,
            node,
        }
    }

    fn with_register<T>(&self, name: &str, visit: impl FnOnce(&mut Register) -> T) -> T {
        visit(self.expected.borrow_mut().entry(name.into()).or_default())
    }

    fn names(&self) -> Vec<String> {
        self.expected.borrow().keys().cloned().collect()
    }

    /// Reads each new object through each node as soon as that answers, which is before its replica has caught up.
    async fn read_new_objects(&self, sim: &Sim) {
        const OBJECT: &str = "new";
        while sim.is_running() {
            sim.sleep_up_to(PAUSE_MAX).await;
            if self
                .client(sim, sim.any_member())
                .put(OBJECT)
                .await
                .is_err()
            {
                continue;
            }
            for node in sim.members() {
                let is_wanted = || sim.is_running() && sim.members().contains(&node);
                while is_wanted() && self.client(sim, node).get(OBJECT).await.is_err() {
                    sim.sleep(READ_RETRY_DELAY).await;
                }
            }
            sim.count("put and get");
        }
    }

    async fn run_client(&self, sim: &Sim, folder: u64) {
        while sim.is_running() {
            let client = self.client(sim, sim.any_member());
            let name = format!("{folder}/{}", sim.below(OBJECTS_PER_CLIENT));
            let (event, result) = match sim.below(12) {
                0..3 => ("put", client.put(&name).await),
                3 => ("multipart upload", client.upload(&name).await),
                4 => ("delete", client.delete(&name).await),
                5 => ("list", client.list(&folder.to_string()).await),
                6..8 => ("get range", client.get_range(&name).await),
                _ => ("get", client.get(&name).await),
            };
            if result.is_ok() {
                sim.count(event);
            }
            sim.trace(format_args!(
                "{event} {name} on machine {}: {result:?}",
                client.node
            ));
            sim.sleep_up_to(PAUSE_MAX).await;
        }
    }
}

/// Requests to one node. They return an error if they were not served, and record a finding if the answer is wrong.
struct Client<'a> {
    objects: &'a Objects,
    sim: &'a Sim,
    node: usize,
}

impl Client<'_> {
    /// `target` follows the bucket's name. Returns `None` if there is no such object.
    async fn send(
        &self,
        method: &str,
        target: &str,
        headers: &[&str],
        body: &str,
    ) -> Result<Option<Response>, String> {
        let sim = self.sim;
        let key = self.objects.key.get().ok_or("no access key")?;
        let target = format!("/{NAME}{target}");
        let length = body.len().to_string();
        let request = sign_at(sim.wall_time(), method, &target, headers, key, &length) + body;
        let context = format!("{method} {target} on machine {}", self.node);
        let response = sim
            .http(sim.address(self.node), PORT, request.as_bytes())
            .await;
        let response = response.map_err(|failure| format!("{context}: {failure}"))?;
        if (200..300).contains(&response.status) {
            return Ok(Some(response));
        }
        let text = String::from_utf8_lossy(&response.body);
        let error = format!("{context}: {} {text}", response.status);
        match elements(&text, "Code")[..] {
            ["NoSuchKey"] => return Ok(None),
            ["NoSuchBucket"] => sim.fail("the bucket stays", &error),
            _ => {}
        }
        Err(error)
    }

    /// Sends a request that reads no object, and returns the body of the response.
    async fn call(&self, method: &str, target: &str, body: &str) -> Result<String, String> {
        let response = self.send(method, target, &[], body).await?;
        let response = response.ok_or_else(|| format!("{method} {target}: NoSuchKey"))?;
        Ok(String::from_utf8_lossy(&response.body).into_owned())
    }

    fn record(
        &self,
        name: &str,
        content: Option<&str>,
        result: Result<String, String>,
    ) -> Result<(), String> {
        let content = content.map(str::as_bytes);
        self.objects
            .with_register(name, |it| it.write(content, result.is_ok()));
        result.map(drop)
    }

    fn verify(
        &self,
        request: &str,
        name: &str,
        check: impl FnOnce(&mut Register) -> Result<(), String>,
    ) {
        if let Err(error) = self.objects.with_register(name, check) {
            let evidence = format!("{name} on machine {}: {request}: {error}", self.node);
            self.sim.fail("reads see the last write", evidence);
        }
    }

    async fn put(&self, name: &str) -> Result<(), String> {
        let content = random_content(self.sim);
        let result = self.call("PUT", &format!("/{name}"), &content).await;
        self.record(name, Some(&content), result)
    }

    async fn delete(&self, name: &str) -> Result<(), String> {
        let result = self.call("DELETE", &format!("/{name}"), "").await;
        self.record(name, None, result)
    }

    /// Sends each part through a random node. An upload that fails is left for `empty_bucket`.
    async fn upload(&self, name: &str) -> Result<(), String> {
        let sim = self.sim;
        let created = self.call("POST", &format!("/{name}?uploads="), "").await?;
        let id = elements(&created, "UploadId").concat();
        let mut parts = vec![random_content(sim)];
        if sim.one_in(4) && self.objects.is_large_upload_due.take() {
            parts.insert(0, random_word(sim, PART_BYTES_MIN + sim.below(CHUNK_BYTES)));
        }
        let mut list = String::new();
        for (number, part) in (1..).zip(&parts) {
            let client = self.objects.client(sim, sim.any_member());
            let target = format!("/{name}?partNumber={number}&uploadId={id}");
            let response = client.send("PUT", &target, &[], part).await?;
            let head = response.ok_or("a part got NoSuchKey")?.head;
            let etag = head.lines().find_map(|it| it.strip_prefix("ETag: "));
            let etag = etag.ok_or("a part has no ETag")?;
            list += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
        }
        let result = self
            .call("POST", &format!("/{name}?uploadId={id}"), &list)
            .await;
        self.record(name, Some(&parts.concat()), result)
    }

    async fn get(&self, name: &str) -> Result<(), String> {
        let response = self.send("GET", &format!("/{name}"), &[], "").await?;
        let found = response.map(|it| it.body);
        self.verify("GET", name, |it| it.read(found.as_deref()));
        Ok(())
    }

    async fn get_range(&self, name: &str) -> Result<(), String> {
        let size = self
            .objects
            .with_register(name, |it| it.current().map_or(0, <[u8]>::len));
        let first = self.sim.below(size.max(1) as u64) as usize;
        let last = first + self.sim.below(size as u64 + 1) as usize;
        let header = format!("range:bytes={first}-{last}");
        let response = self
            .send("GET", &format!("/{name}"), &[header.as_str()], "")
            .await?;
        let found = response.map(|it| it.body);
        let explains = |content: Option<&[u8]>| match (content, found.as_deref()) {
            (Some(all), Some(part)) => all.get(first..all.len().min(last + 1)) == Some(part),
            (None, None) => true,
            _ => false,
        };
        let request = format!("{header} gave {}", describe(found.as_deref()));
        self.verify(&request, name, |it| it.check_any(explains));
        Ok(())
    }

    async fn list(&self, prefix: &str) -> Result<(), String> {
        let listing = self
            .call("GET", &format!("?list-type=2&prefix={prefix}"), "")
            .await?;
        let mut sizes: BTreeMap<String, Option<String>> = BTreeMap::new();
        for name in self.objects.names() {
            if name.starts_with(prefix) {
                sizes.insert(name, None);
            }
        }
        for entry in elements(&listing, "Contents") {
            let size = elements(entry, "Size").concat();
            sizes.insert(elements(entry, "Key").concat(), Some(size));
        }
        for (name, size) in sizes {
            let explains = |content: Option<&[u8]>| content.map(|it| it.len().to_string()) == size;
            let request = format!("a listing has the size {size:?}");
            self.verify(&request, &name, |it| it.check_any(explains));
        }
        Ok(())
    }

    /// Reads all objects, and then tries each kind of request.
    async fn check_all(&self) -> Result<(), String> {
        self.list("").await?;
        for name in self.objects.names() {
            self.get(&name).await?;
        }
        self.objects.is_large_upload_due.set(false);
        let name = "healed";
        self.delete(name).await?;
        self.upload(name).await?;
        self.get_range(name).await?;
        self.put(name).await
    }

    async fn empty_bucket(&self) -> Result<(), String> {
        let uploads = self.call("GET", "?uploads=", "").await?;
        for upload in elements(&uploads, "Upload") {
            let name = elements(upload, "Key").concat();
            let id = elements(upload, "UploadId").concat();
            self.call("DELETE", &format!("/{name}?uploadId={id}"), "")
                .await?;
        }
        for name in self.objects.names() {
            self.delete(&name).await?;
        }
        Ok(())
    }
}

fn random_content(sim: &Sim) -> String {
    let size = match sim.below(10) {
        0 => sim.pick(&[0, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1]),
        1 => sim.below(4 * CHUNK_BYTES),
        _ => sim.below(SMALL_BYTES_MAX),
    };
    random_word(sim, size)
}

/// The contents of all XML elements called `name`.
fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let start = format!("<{name}>");
    let end = format!("</{name}>");
    let tails = xml.split(start.as_str()).skip(1);
    tails
        .filter_map(|it| it.split(end.as_str()).next())
        .collect()
}

/// Checks that, in this node's view, each shard has all its replicas on members.
async fn check_shards(sim: &Sim, node: usize) -> Result<(), String> {
    let members = Vec::from_iter(sim.members().into_iter().map(|it| sim.node_id(it)));
    let replicas = rows(&sim.json(node, "diststore shards").await?, "replicas");
    if replicas.is_empty() {
        return Err(format!(
            "diststore shards on machine {node} lists no replica"
        ));
    }
    for shard in replicas.chunk_by(|one, next| one["shard"] == next["shard"]) {
        let healthy = shard.iter().filter(|replica| {
            replica["state"] == "healthy" && members.iter().any(|id| replica["node"] == *id)
        });
        if healthy.count() < REPLICAS.min(members.len()) {
            return Err(format!(
                "diststore shards on machine {node}: too few healthy replicas on the nodes {members:?}: {shard:?}"
            ));
        }
    }
    Ok(())
}
