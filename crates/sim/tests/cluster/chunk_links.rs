//! Tests the TCP connections that carry the chunks of distributed storage.

use super::s3::boot;
use crate::api::lab::Lab;
use rayos_base::measurement::Value;

fn links(lab: &mut Lab) -> u64 {
    let mut links = 0;
    lab.world.kernel(0).cx().visit_without_limits(&mut |it| {
        if let ("cluster_tcp_links", Value::Gauge(count)) = (it.name, it.value) {
            links = count;
        }
    });
    links
}

/// Writes a few objects through the first node, and waits until all replicas have them.
fn write(lab: &mut Lab, text: &str) {
    for _ in 0..3 {
        lab.run(&format!("diststore put notes/first {text}"));
        lab.wait_ms(2500);
    }
    let status = lab.run("diststore status | match state");
    assert!(status.contains("healthy"), "{status}");
    for node in 0..3 {
        let found = lab.world.exec_ok(node, "diststore get notes/first");
        assert_eq!(found.trim(), text);
    }
}

#[test]
fn chunks_take_tcp_when_they_can_and_datagrams_otherwise() {
    let mut lab = boot();
    write(&mut lab, "connected");
    assert_eq!(links(&mut lab), 2);
    lab.world.restart(2);
    lab.wait_ms(5000);
    write(&mut lab, "restarted");
    assert_eq!(links(&mut lab), 2);
    lab.run("firewall add deny in tcp port 7077");
    lab.run("firewall flows delete 10.77.0.2");
    lab.run("firewall flows delete 10.77.0.3");
    write(&mut lab, "blocked");
    assert_eq!(links(&mut lab), 0);
    lab.run("firewall remove 1");
    write(&mut lab, "allowed");
    assert_eq!(links(&mut lab), 2);
}

#[test]
fn a_stranger_cannot_take_the_place_of_a_node() {
    let mut lab = boot();
    lab.run("firewall add deny in tcp from 10.77.0.2 port 7077");
    lab.run("firewall flows delete 10.77.0.2");
    write(&mut lab, "offered");
    for greeting in [
        "\x02\x08sixteen bytes...",
        "\x03\x08sixteen bytes...",
        "short",
    ] {
        let stranger = lab.request(0, 7077, greeting);
        assert!(!lab.socket(stranger).is_open());
    }
    assert_eq!(links(&mut lab), 1);
}
