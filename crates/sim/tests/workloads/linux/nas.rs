//! Containers that mount a shared path on a NAS, which changes its address or goes away.

use super::{Home, WITHIN};
use rayos_base::time::Duration;
use rayos_sim::guest::Action;
use rayos_sim::peer::Peer;
use smoltcp::socket::tcp;

const NFS_PORT: u16 = 2049;

impl Home {
    /// Plays the NAS at `10.77.0.HOST` until a container has connected. The NAS is silent from then on.
    #[track_caller]
    fn accept_mount(&mut self, host: u8) -> Peer {
        let mut nas = Peer::on_lan(&self.site.lan, host.into(), host);
        let buffer = || tcp::SocketBuffer::new(vec![0; 4096]);
        let socket = nas.listen(tcp::Socket::new(buffer(), buffer()), NFS_PORT);

        let world = &mut self.site.world;
        let has_client =
            world.run_with_host(&mut nas, WITHIN, |_, nas| nas.socket(socket).may_send());
        assert!(has_client, "nobody has mounted the share of host {host}");
        nas
    }

    /// Starts the container `player`, which mounts a share of 10.77.0.97.
    fn start_player(&mut self, options: &str) -> Peer {
        let world = &mut self.site.world;
        let share = "--from 10.77.0.97:/media --options addr=10.77.0.97,hard";
        world.exec_ok(0, &format!("project shared add /mnt/media {share}"));
        let line = format!(
            "containers run busybox:1 --name player --shared /mnt/media:/media {options}\n"
        );
        world.feed(0, line.as_bytes());

        let nas = self.accept_mount(97);
        let answer = self.site.world.read_answer(0, WITHIN).unwrap();
        assert!(answer.has_succeeded, "{}", answer.text);
        nas
    }
}

#[test]
fn a_running_container_follows_its_nas_to_a_new_address() {
    let mut home = Home::with_one_node();
    let _old = home.start_player("--restart no -- 'repeat; sleep 1; trap; exit 0'");

    // Other changes leave the container alone.
    let world = &mut home.site.world;
    world.exec_ok(0, "project shared grant /mnt/media films");
    let line = "project shared add /mnt/media --from 10.77.0.97:/media --options hard";
    world.exec_ok(0, line);
    world.run_for(Duration::from_secs(6));
    assert_eq!(home.count(&Action::GotStopSignal), 0);

    let line = "project shared add /mnt/media --from 10.77.0.98:/media";
    home.site.world.exec_ok(0, line);
    let _new = home.accept_mount(98);
    home.site.wait(6000);
    assert_eq!(home.count(&Action::Started), 2);
    assert_eq!(home.count(&Action::GotStopSignal), 1);
}

#[test]
fn the_option_defaults_drops_the_options_that_would_stay() {
    let mut home = Home::with_one_node();
    let _old = home.start_player("-- 'repeat; sleep 1; trap; exit 0'");
    let add = "project shared add /mnt/media --from 10.77.0.97:/media";

    // The option `addr` overrides the host, and stays while the host does.
    let world = &mut home.site.world;
    world.exec_ok(0, &format!("{add} --options addr=10.77.0.98"));
    let _other = home.accept_mount(98);
    let world = &mut home.site.world;
    let answer = world.exec_ok(0, add);
    assert!(!answer.contains("restart"), "{answer}");

    world.exec_ok(0, &format!("{add} --options defaults,hard"));
    let _new = home.accept_mount(97);
}

#[test]
fn a_container_that_waits_for_its_nas_follows_it_and_stops_at_once() {
    let mut home = Home::with_one_node();
    let _nas = home.start_player("--volume records:/data --restart always -- 'sleep 1; exit 3'");
    home.site.wait(15_000);
    assert_eq!(home.count(&Action::Started), 1);

    let line = "project shared add /mnt/media --from 10.77.0.98:/media";
    home.site.world.exec_ok(0, line);
    let _new = home.accept_mount(98);
    home.site.wait(15_000);
    assert_eq!(home.count(&Action::Started), 2);

    let world = &mut home.site.world;
    let answer = world.try_exec(0, "containers stop player", Duration::from_secs(10));
    assert!(answer.is_some_and(|it| it.has_succeeded));
}
