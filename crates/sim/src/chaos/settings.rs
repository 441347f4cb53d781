//! Configuration and files. What a command has accepted stays, and a revoked token stays revoked.
//!
//! A node may enforce an old copy of the configuration, but it catches up before it commits a change. So a node is
//! checked after each change that it has acknowledged.

use super::machines::has_mirror;
use super::register::{Register, random_word};
use super::{Failure, Response, Sim, TOKEN, Task, Workload, join_all};
use rayos_base::time::Duration;
use rayos_config::{Base64Bytes, Kind};
use serde_json::Value;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// The user who has the tokens.
const USER: &str = "settings";
/// The names of further users, of secrets and of files.
const NAMES: [&str; 3] = ["settings-a", "settings-b", "settings-c"];
const API_PORT: u16 = 80;
const WORD_BYTES: u64 = 12;
const SECRET_BYTES_MAX: u64 = 500;
/// Older tokens are no longer tried.
const TOKENS_MAX: usize = 16;
/// The node's own setting is the depth of a queue. It stays large, so that it does not slow the disk.
const DEFAULT_DEPTH: u64 = rayos_base::limits::BLOCK_REQUESTS_MAX as u64;
const DISK: &str = "disk0";
const PAUSE_MAX: Duration = Duration::from_secs(2);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
const HEALED_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Settings {
    expected: RefCell<BTreeMap<Item, Register>>,
    /// A token is dropped from here if its revocation has failed.
    tokens: RefCell<Vec<Token>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Item {
    /// The value is the bucket that the user is limited to.
    User(&'static str),
    Secret(&'static str),
    QueueDepth {
        node: usize,
    },
    File {
        node: usize,
        name: &'static str,
    },
}

#[derive(Clone, Debug)]
struct Token {
    id: String,
    secret: String,
    is_revoked: bool,
}

pub(super) fn workload() -> Box<dyn Workload> {
    Box::new(Settings::default())
}

impl Workload for Settings {
    fn set_up<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            let node = sim.any_member();
            change(sim, node, &format!("user create {USER}")).await?;
            self.create_token(sim, node).await?;
            self.revoke_token(sim, node).await
        })
    }

    fn run<'a>(&'a self, sim: &'a Sim) -> Task<'a> {
        Box::pin(async move {
            let tasks: Vec<Task<'a>> = vec![
                Box::pin(self.run_changes(sim)),
                Box::pin(self.run_files(sim)),
            ];
            join_all(tasks).await;
        })
    }

    fn check<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            for node in sim.members() {
                sim.retry(HEALED_TIMEOUT, async || self.check_node(sim, node).await)
                    .await?;
            }
            Ok(())
        })
    }

    fn clean_up<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            let node = sim.any_member();
            sim.exec(node, &format!("user delete {USER}")).await?;
            for name in NAMES {
                if user_bucket(sim, node, name).is_some() {
                    sim.exec(node, &format!("user delete {name}")).await?;
                }
                if secret_value(sim, node, name).is_some() {
                    sim.exec(node, &format!("containers secrets delete {name}"))
                        .await?;
                }
            }
            for node in sim.members() {
                sim.exec(node, &format!("io depth {DISK} {DEFAULT_DEPTH}"))
                    .await?;
                for name in NAMES {
                    if read_file(sim, node, name).await?.is_some() {
                        sim.exec(node, &format!("rm {name}")).await?;
                    }
                }
            }
            Ok(())
        })
    }

    /// A machine that has left the cluster comes back with new disks.
    fn watch(&self, sim: &Sim) {
        let members = sim.members();
        self.expected.borrow_mut().retain(|item, _| match item {
            Item::QueueDepth { node } | Item::File { node, .. } => members.contains(node),
            Item::User(_) | Item::Secret(_) => true,
        });
    }
}

impl Settings {
    async fn run_changes(&self, sim: &Sim) {
        while sim.is_running() {
            let node = sim.any_member();
            if sim.is_up(node) && self.change_and_check(sim, node).await.is_ok() {
                sim.count("change");
            }
            sim.sleep_up_to(PAUSE_MAX).await;
        }
    }

    async fn run_files(&self, sim: &Sim) {
        while sim.is_running() {
            if self
                .replace_file(sim, sim.any_member(), sim.pick(&NAMES))
                .await
                .is_ok()
            {
                sim.count("file");
            }
            sim.sleep_up_to(PAUSE_MAX).await;
        }
    }

    async fn change_and_check(&self, sim: &Sim, node: usize) -> Result<(), String> {
        let boot = sim.boots(node);
        match sim.below(5) {
            0 => self.change_user(sim, node).await?,
            1 => self.change_secret(sim, node).await?,
            2 => self.create_token(sim, node).await?,
            3 => self.revoke_token(sim, node).await?,
            // This needs no quorum, so a node may still be behind.
            _ => return self.change_all_depths(sim).await,
        }
        self.check_resources(sim, node, boot)?;
        let tokens = self.tokens.borrow().clone();
        if tokens.is_empty() {
            return Ok(());
        }
        check_token(sim, node, boot, &sim.pick(&tokens)).await
    }

    async fn check_node(&self, sim: &Sim, node: usize) -> Result<(), String> {
        let boot = sim.boots(node);
        let tokens = self.tokens.borrow().clone();
        self.create_token(sim, node).await?;
        self.check_resources(sim, node, boot)?;
        for token in &tokens {
            check_token(sim, node, boot, token).await?;
        }
        for name in NAMES {
            self.replace_file(sim, node, name).await?;
        }
        self.change_user(sim, node).await?;
        self.change_secret(sim, node).await?;
        self.change_depth(sim, node).await
    }

    fn record(
        &self,
        item: Item,
        value: Option<&str>,
        result: Result<String, String>,
    ) -> Result<(), String> {
        let mut expected = self.expected.borrow_mut();
        let register = expected.entry(item).or_default();
        register.write(value.map(str::as_bytes), result.is_ok());
        result.map(drop)
    }

    fn verify(&self, sim: &Sim, node: usize, item: Item, found: Option<String>) {
        let found = found.map(String::into_bytes);
        if let Some(register) = self.expected.borrow().get(&item)
            && let Err(error) = register.check(found.as_deref())
        {
            let evidence = format!("{item:?} on machine {node}: {error}");
            sim.fail("what was accepted stays", evidence);
        }
    }

    fn check_resources(&self, sim: &Sim, node: usize, boot: u64) -> Result<(), String> {
        require_same_boot(sim, node, boot)?;
        for name in NAMES {
            self.verify(sim, node, Item::User(name), user_bucket(sim, node, name));
            self.verify(sim, node, Item::Secret(name), secret_value(sim, node, name));
        }
        let queue = resource(sim, node, Kind::named("io").per_node(), DISK);
        let depth = queue.map(|it| it["depth"].to_string());
        self.verify(sim, node, Item::QueueDepth { node }, depth);
        Ok(())
    }

    async fn change_user(&self, sim: &Sim, node: usize) -> Result<(), String> {
        let name = sim.pick(&NAMES);
        let exists = user_bucket(sim, node, name).is_some();
        if exists && sim.one_in(3) {
            let result = change(sim, node, &format!("user delete {name}")).await;
            return self.record(Item::User(name), None, result);
        }
        let action = if exists { "set" } else { "create" };
        let bucket = random_word(sim, WORD_BYTES);
        let result = change(
            sim,
            node,
            &format!("user {action} {name} --bucket {bucket}"),
        )
        .await;
        self.record(Item::User(name), Some(&bucket), result)
    }

    async fn change_secret(&self, sim: &Sim, node: usize) -> Result<(), String> {
        let name = sim.pick(&NAMES);
        if secret_value(sim, node, name).is_some() && sim.one_in(3) {
            let result = change(sim, node, &format!("containers secrets delete {name}")).await;
            return self.record(Item::Secret(name), None, result);
        }
        let value = random_word(sim, 1 + sim.below(SECRET_BYTES_MAX));
        let result = upload_secret(sim, node, name, &value).await;
        sim.trace(format_args!("secret {name} on machine {node}: {result:?}"));
        self.record(Item::Secret(name), Some(&value), result)
    }

    /// All nodes change their own setting at once, so that their revisions compete.
    async fn change_all_depths(&self, sim: &Sim) -> Result<(), String> {
        let mut changes: Vec<Task<'_, Result<(), String>>> = Vec::new();
        for node in sim.running() {
            changes.push(Box::pin(self.change_depth(sim, node)));
        }
        join_all(changes).await.into_iter().collect()
    }

    async fn change_depth(&self, sim: &Sim, node: usize) -> Result<(), String> {
        let depth = (DEFAULT_DEPTH - sim.below(DEFAULT_DEPTH / 2)).to_string();
        let result = change(sim, node, &format!("io depth {DISK} {depth}")).await;
        self.record(Item::QueueDepth { node }, Some(&depth), result)
    }

    /// Checks a file, and then overwrites or removes it.
    async fn replace_file(&self, sim: &Sim, node: usize, name: &'static str) -> Result<(), String> {
        // Files are not mirrored, so such a node has others while its first disk fails.
        if has_mirror(sim, node) {
            return Ok(());
        }
        let item = Item::File { node, name };
        let found = read_file(sim, node, name).await?;
        let exists = found.is_some();
        self.verify(sim, node, item, found);
        if exists && sim.one_in(4) {
            let result = change(sim, node, &format!("rm {name}")).await;
            return self.record(item, None, result);
        }
        let text = random_word(sim, WORD_BYTES);
        let result = change(sim, node, &format!("put {name} {text}")).await;
        self.record(item, Some(&text), result)
    }

    async fn create_token(&self, sim: &Sim, node: usize) -> Result<(), String> {
        let line = format!("user token create {USER} --expires never");
        let answer = change(sim, node, &line).await?;
        let token = parse_token(&answer).ok_or_else(|| format!("{line}: {answer}"))?;
        let mut tokens = self.tokens.borrow_mut();
        if tokens.len() == TOKENS_MAX {
            tokens.remove(0);
        }
        tokens.push(token);
        Ok(())
    }

    async fn revoke_token(&self, sim: &Sim, node: usize) -> Result<(), String> {
        let oldest = self.tokens.borrow().iter().position(|it| !it.is_revoked);
        let index = oldest.ok_or("all tokens are revoked")?;
        let mut token = self.tokens.borrow_mut().remove(index);
        change(sim, node, &format!("user token delete {USER} {}", token.id)).await?;
        token.is_revoked = true;
        self.tokens.borrow_mut().push(token);
        Ok(())
    }
}

async fn change(sim: &Sim, node: usize, line: &str) -> Result<String, String> {
    require_durable(sim.exec_within(node, line, COMMAND_TIMEOUT).await?)
}

fn require_durable(answer: String) -> Result<String, String> {
    if answer.contains("temporary:") {
        return Err(answer);
    }
    Ok(answer)
}

/// A node whose disk has failed may boot with an older copy than the one that it had in force.
fn require_same_boot(sim: &Sim, node: usize, boot: u64) -> Result<(), String> {
    if sim.boots(node) != boot || !sim.running().contains(&node) {
        return Err(format!("machine {node} has gone down during its check"));
    }
    Ok(())
}

/// Looks into the kernel, because no command shows the value of a secret.
fn resource(sim: &Sim, node: usize, kind: Kind, name: &str) -> Option<Value> {
    let mut world = sim.world();
    let resources = world.kernel(node).cx().config.current().of_kind(kind);
    let json = resources.get(name)?;
    serde_json::from_str(json).ok()
}

fn user_bucket(sim: &Sim, node: usize, name: &str) -> Option<String> {
    let user = resource(sim, node, Kind::named("user"), name)?;
    Some(user["buckets"][0].as_str().unwrap_or_default().into())
}

fn secret_value(sim: &Sim, node: usize, name: &str) -> Option<String> {
    let mut secret = resource(sim, node, Kind::named("secret"), name)?;
    let value: Base64Bytes = serde_json::from_value(secret["value"].take()).ok()?;
    Some(String::from_utf8_lossy(&value.0).into_owned())
}

async fn read_file(sim: &Sim, node: usize, name: &str) -> Result<Option<String>, Failure> {
    match sim
        .exec_within(node, &format!("cat {name}"), COMMAND_TIMEOUT)
        .await
    {
        Ok(text) => Ok(Some(text.trim_end().into())),
        Err(Failure::Refused(text)) if text.contains("no such file") => Ok(None),
        Err(failure) => Err(failure),
    }
}

fn parse_token(answer: &str) -> Option<Token> {
    let (_, rest) = answer.split_once("; id ")?;
    Some(Token {
        id: rest.split(',').next()?.into(),
        secret: answer.lines().next()?.into(),
        is_revoked: false,
    })
}

async fn check_token(sim: &Sim, node: usize, boot: u64, token: &Token) -> Result<(), String> {
    const WHOAMI: &str = "GET /api/v1/user/whoami";
    // A right token clears the count of wrong ones, which would otherwise be reported as an attack.
    call_api(sim, node, WHOAMI, TOKEN, "").await?;
    let status = call_api(sim, node, WHOAMI, &token.secret, "").await?.status;
    require_same_boot(sim, node, boot)?;
    let evidence = format!("{WHOAMI} on machine {node} with {token:?}: {status}");
    let is_refused = match status {
        200 => false,
        401 | 429 => true,
        _ => return Err(evidence),
    };
    if is_refused != token.is_revoked {
        sim.fail("a token works until it is revoked", evidence);
    }
    Ok(())
}

async fn upload_secret(sim: &Sim, node: usize, name: &str, value: &str) -> Result<String, String> {
    let line = format!("PUT /secrets/{name}");
    let response = call_api(sim, node, &line, TOKEN, value).await?;
    let answer = String::from_utf8_lossy(&response.body).into_owned();
    if response.status != 200 {
        return Err(format!(
            "{line} on machine {node}: {} {answer}",
            response.status
        ));
    }
    require_durable(answer)
}

async fn call_api(
    sim: &Sim,
    node: usize,
    line: &str,
    token: &str,
    body: &str,
) -> Result<Response, Failure> {
    let address = sim.address(node);
    let length = body.len();
    let request = format!(
        "{line} HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\n\
        Content-Length: {length}\r\n\r\n{body}"
    );
    sim.http(address, API_PORT, request.as_bytes()).await
}
