//! Requests for the files of a project whose directory is on another node.

use crate::api::lab::Lab;
use crate::api::ssh_logins::strings;
use crate::assert_contains;
use crate::security::ways::{create_user, drain, open_sftp, send_sftp};
use rayos_kernel::cluster::kv::Database;
use rayos_kernel::registry::Lookup;

const SFTP_REMOVE: u8 = 13;
const SFTP_STAT: u8 = 17;
/// This node has no Linux, so this is its answer to every request that it runs.
const HAS_RUN: &str = "cannot run virtual machines";

#[test]
fn only_an_idempotent_request_is_repeated_when_the_home_dies() {
    for (kind, expected) in [(SFTP_STAT, HAS_RUN), (SFTP_REMOVE, "no answer from node")] {
        let key = "a-cluster-key-0123456789abcdef0123";
        let lines = [1, 2, 3].map(|node| format!("node={node} founders=3 cluster-key={key}"));
        let lab = &mut Lab::boot(&lines.each_ref().map(String::as_str));
        lab.run("diststore start");
        lab.wait_ms(1000);

        let is_follower = |it: &usize| !lab.world.kernel(*it).cx().get::<Database>().is_leader();
        let home = (1..3).find(is_follower).unwrap();
        let create = "storage create ext4.shop-_dir --type distributed --size 1M";
        lab.world.exec_ok(home, create);
        create_user(lab, "root", "--role admin", 1);
        lab.wait_ms(1000);

        let mut client = open_sftp(lab, 1);
        let path = strings(&[b"/projects/shop/a"]);
        let packet = [&[kind, 0, 0, 0, 1][..], &path].concat();
        let mut request = |lab: &mut Lab, wait_ms: u64| {
            let mut answer = send_sftp(lab, &mut client, &packet);
            lab.wait_ms(wait_ms);
            let rest = drain(lab, client.stream);
            answer.extend(client.decrypt(&rest));
            String::from_utf8_lossy(&answer).into_owned()
        };
        assert_contains(&request(lab, 500), HAS_RUN);

        lab.world.crash(home);
        assert_contains(&request(lab, 8000), expected);

        // Once the home is known to be down, another node takes every request.
        assert_contains(&request(lab, 500), HAS_RUN);
    }
}
