//! A project that is restored under another name, and runs beside the original.

use super::{Home, WITHIN};
use crate::api::docker_client::DockerClient;
use crate::assert_contains;
use rayos_sim::guest::Action;

impl Home {
    /// Returns how many records containers have found in a file, for each time that one has opened it.
    fn record_counts(&mut self, number: u8) -> Vec<usize> {
        let counts = self.actions().filter_map(|action| match action {
            Action::Opened { file, records } if *file == number => Some(records.len()),
            _ => None,
        });
        counts.collect()
    }

    /// Runs a command that starts a container, and gives that container time to open the file and to write.
    #[track_caller]
    fn start_writer(&mut self, line: &str, file: u8) -> String {
        let earlier = self.record_counts(file).len();
        let answer = self.site.world.exec(0, line).text;
        let deadline = self.now() + WITHIN;
        while self.record_counts(file).len() == earlier {
            assert!(self.now() < deadline, "{line}: {answer}");
            self.site.wait(500);
        }
        self.site.wait(2000);
        answer
    }

    /// Runs the shop, then its rehearsal, and then the shop again. Each opens `paths`, and appends one record to them.
    /// The last path is that of file 3. Returns the answer to the deployment of the rehearsal.
    fn rehearse(&mut self, mounts: &str, volumes: &str, paths: &[&str]) -> String {
        let opens = String::from_iter(paths.iter().map(|it| format!("open {it}; ")));
        let script = format!("{opens}append; sync; repeat; sleep 1; trap; exit 0");
        let file = format!(
            "name: shop
services:
  web: {{image: 'busybox:1', command: ['{script}'], volumes: [{mounts}]}}
volumes: {volumes}
"
        );
        let world = &mut self.site.world;
        world.put_file(0, "shop.yml", file.as_bytes()).unwrap();
        self.start_writer("schedule apply shop.yml --detach", 3);

        let world = &mut self.site.world;
        world.exec_ok(0, "backup target add local backups");
        world.exec_ok(0, "backup create local");
        world.exec_ok(0, "backup restore local --project shop --as drill");
        let answer = self.start_writer("schedule apply shop.yml --detach --name drill", 3);

        self.start_writer("schedule restart shop-web-1", 3);
        answer
    }
}

#[test]
fn a_rehearsal_reads_the_shared_files_but_cannot_change_them() {
    let mut home = Home::with_three_nodes();
    home.site.world.exec_ok(0, "project shared add /mnt/media");
    let mounts = "'data:/data', '/mnt/media:/media'";
    let answer = home.rehearse(mounts, "{data: {}}", &["/data/1", "/media/3"]);

    assert_eq!(home.record_counts(1), [0, 1, 1]);
    assert_eq!(home.record_counts(3), [0, 1, 1]);
    assert_contains(&answer, "read-only");
}

#[test]
fn a_rehearsal_gets_the_copies_of_anonymous_external_and_abbreviated_volumes() {
    let mut home = Home::with_three_nodes();
    let world = &mut home.site.world;
    let body = r#"{"Name":"keep"}"#;
    DockerClient::connect(world, 0).expect(world, "POST /volumes/create", body, 201);

    let long = "a-name-that-is-too-long-for-a-key";
    let mounts = format!("'/cache', '{long}:/data', 'keep:/keep'");
    let volumes = format!("{{{long}: {{}}, keep: {{external: true}}}}");
    home.rehearse(&mounts, &volumes, &["/cache/1", "/data/2", "/keep/3"]);
    for file in 1..=3 {
        assert_eq!(home.record_counts(file), [0, 1, 1], "file {file}");
    }

    let world = &mut home.site.world;
    let answer = world.exec_ok(0, "project delete drill --volumes --force");
    assert_eq!(answer.matches("deleted volume ext4.drill-").count(), 3);
    assert_eq!(answer.matches("deleted volume").count(), 3);
    assert!(!world.exec_ok(0, "config export").contains("[rehearsal"));
}
