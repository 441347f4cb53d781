//! One command updates three PCs, while Linux clients use them.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use rayos_tests::lab::pcs::{FLOATING, Pc, Site, WITHIN, boot_files};
use rayos_tests::lab::shell;
use rayos_tests::poll;
use xtask::image::{Bundle, update};

const KEY: [u8; 32] = [7; 32];
const HOST: &str = "web.mesh";

/// Signs a kernel in which `texts` are in upper case.
fn patched(kernel: &[u8], texts: &[&str], name: &str) -> Result<Vec<u8>> {
    let mut kernel = kernel.to_vec();
    for text in texts {
        let at = kernel
            .windows(text.len())
            .position(|it| it == text.as_bytes());
        let at = at.with_context(|| format!("the kernel does not contain {text}"))?;
        kernel[at..][..text.len()].make_ascii_uppercase();
    }
    update::sign_package(&kernel, &Bundle::default(), name, &KEY)
}

fn connect(site: &Site, port: u16) -> Result<BufReader<TcpStream>> {
    let stream = site
        .lab
        .in_namespace(|| Ok(TcpStream::connect((FLOATING, port))?))?;
    stream.set_read_timeout(Some(WITHIN))?;
    Ok(BufReader::new(stream))
}

/// Repeats a request until `is_done`, with pauses that leave the host's processors to the PCs.
fn repeat(is_done: &AtomicBool, mut request: impl FnMut() -> Result<()>) -> Result<()> {
    poll::until("the end of the load", 3 * WITHIN, || {
        request()?;
        Ok(is_done.load(Relaxed).then_some(()))
    })
}

/// Keeps its connection for as long as the server allows, and never repeats a request.
fn http1_client(site: &Site, is_done: &AtomicBool) -> Result<usize> {
    let request = format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n");
    let mut stream = connect(site, 80)?;
    let mut count = 0;
    repeat(is_done, || {
        stream.get_mut().write_all(request.as_bytes())?;
        let mut response = String::new();
        while !response.ends_with("hello\n") {
            let bytes = stream.read_line(&mut response)?;
            ensure!(
                bytes > 0 && response.starts_with("HTTP/1.1 200"),
                "{response:?}"
            );
        }
        count += 1;
        if response.to_lowercase().contains("connection: close") {
            stream = connect(site, 80)?;
        }
        Ok(())
    })?;
    Ok(count)
}

fn http2_client(site: &Site, is_done: &AtomicBool) -> Result<usize> {
    const BATCH: usize = 50;
    let line = format!(
        "curl -ksS --fail --fail-early --http2 --rate 5/s --resolve {HOST}:443:{FLOATING} 'https://{HOST}/[1-{BATCH}]'"
    );
    let mut count = 0;
    repeat(is_done, || {
        let pages = shell(&site.lab, &line)?;
        ensure!(pages == "hello\n".repeat(BATCH), "{pages}");
        count += BATCH;
        Ok(())
    })?;
    Ok(count)
}

fn increment(site: &Site) -> Result<u64> {
    let mut stream = connect(site, 6379)?;
    stream.get_mut().write_all(b"INCR count\r\n")?;
    let mut reply = String::new();
    stream.read_line(&mut reply)?;
    Ok(reply.trim().trim_start_matches(':').parse()?)
}

/// A lost write would make the counter repeat a value.
fn store_client(site: &Site, is_done: &AtomicBool) -> Result<usize> {
    let mut values = Vec::new();
    repeat(is_done, || {
        values.extend(increment(site).ok());
        Ok(())
    })?;
    values.push(increment(site)?);
    ensure!(values.is_sorted_by(|a, b| a < b), "{values:?}");
    Ok(values.len())
}

/// Runs an update under load, and returns its last status.
fn update_under_load(site: &Site, file: &[u8]) -> Result<String> {
    site.upload("rayos.update", file)?;
    let start = Instant::now();
    site.ssh("cluster update rayos.update")?;
    println!(
        "all nodes have {} bytes after {:.0?}",
        file.len(),
        start.elapsed()
    );

    let is_done = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let clients = [
            ("HTTP/1", scope.spawn(|| http1_client(site, is_done))),
            ("HTTP/2", scope.spawn(|| http2_client(site, is_done))),
            ("the store", scope.spawn(|| store_client(site, is_done))),
        ];

        let mut status = String::new();
        let ended = poll::rarely_until("the end of the update", 3 * WITHIN, || {
            status = site.ssh("update status")?;
            let has_ended = status.contains("complete") || status.contains("stopped");
            Ok(has_ended.then_some(()))
        });
        is_done.store(true, Relaxed);

        println!("after {:.0?}:\n{status}", start.elapsed());
        for (name, client) in clients {
            let count = client.join().unwrap().context(name)?;
            println!("{name}: {count} requests");
        }
        ended?;
        Ok(status)
    })
}

fn count_answers(pcs: &mut [Pc], line: &str, text: &str) -> Result<usize> {
    let mut count = 0;
    for pc in pcs {
        if pc.run(line)?.contains(text) {
            count += 1;
        }
    }
    Ok(count)
}

#[test]
#[ignore = "it boots several machines"]
fn three_pcs_are_updated_under_load_and_a_kernel_that_cannot_rejoin_goes_back() -> Result<()> {
    let files = boot_files(&format!("store=open {}", update::key_setting(&KEY)))?;
    let good = patched(
        &files.kernel,
        &["update the kernel of an installed node"],
        "good",
    )?;
    // This breaks both handshakes: with node keys, and with the cluster key.
    let bad = patched(&files.kernel, &["rayos node mac", "Noise_NNpsk0"], "bad")?;
    let site = Site::new(files)?;
    let mut pcs = site.cluster()?;
    let program = rayos_sim::programs::compile("web").map_err(anyhow::Error::msg)?;
    site.upload("web.wasm", &program)?;
    site.ssh("schedule run web.wasm --memory 512K --replicas 3 --expose 80")?;
    site.ssh(&format!("mesh routes add web --host {HOST} --to web"))?;
    site.ssh("diststore start")?;
    site.ssh("diststore put notes/first kept")?;
    pcs[0].wait_for_count("ps | where state=ready", "ready", 3)?;

    ensure!(update_under_load(&site, &bad)?.contains("did not rejoin"));
    // The other two have never tried it.
    ensure!(count_answers(&mut pcs, "update status", "rolled back")? == 1);
    ensure!(count_answers(&mut pcs, "update status", "as installed")? == 3);
    ensure!(update_under_load(&site, &good)?.contains("complete"));
    ensure!(count_answers(&mut pcs, "help update", "UPDATE THE KERNEL")? == 3);
    ensure!(site.ssh("diststore get notes/first")?.contains("kept"));
    Ok(())
}
