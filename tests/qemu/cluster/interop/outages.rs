//! PCs fail, and a Linux client that knows only the floating addresses is served again.

use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rayos_tests::lab::pcs::{FLOATING, FLOATING_V6, Pc, Site, WITHIN, boot_files, find, retry};
use rayos_tests::lab::transient::NotYet;
use rayos_tests::poll;

const ADDRESSES: [IpAddr; 2] = [FLOATING, FLOATING_V6];
const WEB_PORT: u16 = 8080;
/// Linux repeats a SYN only after a second, which would blur the measured gap.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// Gets the service's page on a new connection, and returns when that was established.
fn get(site: &Site, address: IpAddr, connect_timeout: Duration) -> Result<Instant> {
    let server = (address, WEB_PORT).into();
    let connect = || Ok(TcpStream::connect_timeout(&server, connect_timeout)?);
    let mut stream = site.lab.in_namespace(connect)?;
    let connected_at = Instant::now();
    stream.set_read_timeout(Some(WITHIN))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(response.contains("hello"), "{address}: {response:?}");
    Ok(connected_at)
}

/// Waits until the cluster is whole and serves both addresses, and takes their holder out of `pcs`.
fn take_holder(site: &Site, pcs: &mut Vec<Pc>) -> Result<Pc> {
    for pc in pcs.iter_mut() {
        pc.retry("kv set ready yes")?;
        pc.wait_for_count("ps | where state=ready", "ready", 3)?;
    }
    for address in ADDRESSES {
        retry("the page", || get(site, address, WITHIN).context(NotYet))?;
    }
    let holder = find(pcs, Pc::holds_address)?;
    let index = pcs.iter().position(|it| it.number == holder);
    Ok(pcs.remove(index.context("no holder")?))
}

/// Waits until both addresses are served again, and prints how long after the start of `fault` that was.
///
/// The times depend on the host. `crates/sim/tests/cluster/address.rs` bounds them in simulated time.
fn measure_gaps(site: &Site, name: &str, fault: impl FnOnce() -> Result<()>) -> Result<()> {
    let start = Instant::now();
    fault()?;
    let measure = |address| {
        let connected_at =
            poll::until(name, WITHIN, || Ok(get(site, address, PROBE_TIMEOUT).ok()))?;
        let connected = connected_at - start;
        let served = start.elapsed();
        println!("{name}: {address} connects after {connected:.1?}, is served after {served:.1?}");
        Ok(())
    };
    std::thread::scope(|scope| {
        let clients = ADDRESSES.map(|it| scope.spawn(move || measure(it)));
        clients.into_iter().try_for_each(|it| it.join().unwrap())
    })
}

/// Drains `holder` while the client sends requests, none of which may fail.
fn drain_under_load(site: &Site, holder: &mut Pc) -> Result<()> {
    let number = holder.number;
    std::thread::scope(|scope| {
        let drain = scope.spawn(|| {
            holder.retry(&format!("cluster drain {number}"))?;
            holder.wait_for_count("cluster address", "not holding", 1)?;
            holder.wait_for_count(&format!("ps | where node={number}"), "web", 0)
        });
        let mut latencies = Vec::new();
        let mut is_drained = false;
        while !is_drained {
            // The last round begins after the drain.
            is_drained = drain.is_finished();
            for address in ADDRESSES {
                let start = Instant::now();
                get(site, address, WITHIN).context("a request has failed in the drain")?;
                latencies.push(start.elapsed());
            }
        }
        let count = latencies.len();
        let slowest = latencies.iter().max().unwrap();
        println!("holder drained: the slowest of {count} requests took {slowest:.1?}");
        drain.join().unwrap()
    })
}

#[test]
#[ignore = "it boots several machines"]
fn the_floating_addresses_outlive_their_holder() -> Result<()> {
    let site = Site::new(boot_files("")?)?;
    let mut pcs = site.cluster()?;
    let program = rayos_sim::programs::compile("web").map_err(anyhow::Error::msg)?;
    let run = format!("schedule run web.wasm --memory 512K --replicas 3 --port {WEB_PORT}:80");
    site.upload("web.wasm", &program)?;
    // Only the node that has received the file can run it.
    poll::until(&run, WITHIN, || {
        Ok(pcs.iter_mut().find_map(|pc| pc.run(&run).ok()))
    })?;

    let mut holder = take_holder(&site, &mut pcs)?;
    drain_under_load(&site, &mut holder)?;
    holder.retry(&format!("cluster undrain {}", holder.number))?;
    pcs.push(holder);

    let mut holder = take_holder(&site, &mut pcs)?;
    measure_gaps(&site, "holder cut off", || site.cut_off(holder.number))?;
    ensure!(!holder.holds_address()?, "two nodes hold the addresses");
    site.ssh("kv set cut yes")?;
    site.connect(holder.number)?;
    pcs.push(holder);

    let holder = take_holder(&site, &mut pcs)?;
    measure_gaps(&site, "holder killed", || {
        drop(holder);
        Ok(())
    })?;
    site.ssh("kv set killed yes").map(drop)
}

/// The client's command lines for the store and for S3, with their credentials.
struct DataClients {
    redis: String,
    curl: String,
}

impl DataClients {
    fn new(pc: &mut Pc) -> Result<Self> {
        pc.retry("user create shop --role operator")?;
        let mut secret = |line| {
            let text = pc.retry(line)?;
            let (_, value) = text.rsplit_once(" = ").context("no secret")?;
            anyhow::Ok(value.trim().to_string())
        };
        let password = secret("user store-password shop")?;
        let key = secret("diststore keys create shop")?;
        Ok(Self {
            redis: format!("REDISCLI_AUTH='{password}' redis-cli -e -h {FLOATING_V6} --user shop"),
            curl: format!(
                "curl -sS --fail-with-body --aws-sigv4 aws:amz:any:s3 -u 'shop:{key}' \
                 -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' http://{FLOATING}:9000/notes"
            ),
        })
    }

    /// Puts `word` into the store, the configuration, an object and a volume.
    fn write(&self, site: &Site, word: &str) -> Result<()> {
        site.client(&format!("{} set word {word}", self.redis))?;
        site.ssh(&format!("diststore keys create {word}"))?;
        site.client(&format!("{}/word -X PUT -d {word}", self.curl))?;
        site.ssh(&format!(
            "diststore attach shared; storage write shared 0 {word}"
        ))?;
        Ok(())
    }

    fn expect(&self, site: &Site, word: &str) -> Result<()> {
        for answer in [
            site.client(&format!("{} get word", self.redis))?,
            site.ssh("config export")?,
            site.client(&format!("{}/word", self.curl))?,
            site.ssh("storage read shared 0 --count 16")?,
        ] {
            ensure!(answer.contains(word), "expected {word}: {answer}");
        }
        Ok(())
    }
}

/// Waits until there are three copies of everything, one of them on `pc`.
fn wait_until_whole(pc: &mut Pc) -> Result<()> {
    pc.wait_for_count("raft nodes", "voter", 3)?;
    pc.wait_for_count("diststore status | match state", "healthy", 1)?;
    pc.retry("kv set whole yes").map(drop)
}

#[test]
#[ignore = "it boots several machines"]
fn one_pc_of_three_is_rescued_and_two_blank_ones_make_it_whole() -> Result<()> {
    let site = Site::new(boot_files("")?)?;
    let mut old = site.cluster()?;
    // Node 3 has founded neither the cluster nor the notary's ledger.
    let mut survivor = old.remove(2);
    survivor.retry("diststore start")?;
    survivor.retry("storage create shared --type distributed --size 256K")?;
    let clients = DataClients::new(&mut survivor)?;
    site.client(&format!("{} -X PUT", clients.curl))?;
    clients.write(&site, "apples")?;
    wait_until_whole(&mut survivor)?;

    drop(old);
    survivor.confirm("cluster rescue")?;
    site.client("rm known_hosts")?;
    clients.expect(&site, "apples")?;
    clients.write(&site, "cherries")?;

    survivor.run("reboot")?;
    let mut new = site.install(4..=5)?;
    survivor.wait_for_screen("is node 3")?;
    survivor.retry("kv get word")?;
    for blank in &mut new {
        survivor.admit(blank)?;
    }
    new.iter_mut().try_for_each(wait_until_whole)?;
    survivor.run("bft append rescued")?;

    let mut returned = site.boot(1)?;
    returned.wait_for_count("status problems", "from before a rescue", 1)?;
    ensure!(!returned.try_run("kv set word stale")?.has_succeeded);
    // The new nodes have everything, and keep the old one out by themselves.
    drop(survivor);
    clients.expect(&site, "cherries")?;
    ensure!(!returned.holds_address()?);
    new[0].wait_for_count("raft nodes", "voter", 3)
}
