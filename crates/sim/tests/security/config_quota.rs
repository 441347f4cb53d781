//! Operators who take all that they can of the configuration.

use super::ways::{create_user, http};
use crate::api::lab::{Lab, Stream};
use crate::assert_contains;
use rayos_base::prng::Prng;
use rayos_sim::{DiskSettings, Settings, programs};

pub(super) const NODE: &str = "node=1 founders=1 cluster-key=0123456789abcdef0123456789abcdef";
const REFUSAL: &str = "quota exceeded";

pub(super) struct Operator {
    name: &'static str,
    token: String,
    stream: Stream,
    prng: Prng,
}

impl Operator {
    pub(super) fn create(lab: &mut Lab, name: &'static str, limits: &str, number: u8) -> Self {
        Self {
            name,
            token: create_user(lab, name, &format!("--role operator {limits}"), number),
            stream: lab.request(0, 80, ""),
            prng: Prng::new(number.into()),
        }
    }

    /// Returns the response as an error unless its status is 200.
    pub(super) fn request(
        &mut self,
        lab: &mut Lab,
        start: &str,
        body: &[u8],
    ) -> Result<(), String> {
        if !lab.socket(self.stream).may_recv() {
            self.stream = lab.request(0, 80, "");
        }
        let length = format!("Content-Length: {}\r\n", body.len());
        lab.send(self.stream, http(start, &self.token, &length));
        lab.send(self.stream, body);
        let mut response = String::new();
        for _ in 0..500 {
            lab.wait_ms(20);
            let bytes = lab.receive(self.stream);
            if bytes.is_empty() && !response.is_empty() {
                break;
            }
            response += &String::from_utf8_lossy(&bytes);
        }
        if !response.starts_with("HTTP/1.1 200") {
            return Err(response);
        }
        Ok(())
    }

    pub(super) fn run(&mut self, lab: &mut Lab, line: &str) -> Result<(), String> {
        let (command, words) = line.split_once(' ').unwrap();
        let body = words.replace(' ', "\n");
        self.request(lab, &format!("POST /api/v1/{command}"), body.as_bytes())
    }

    /// Stores a secret that cannot be compressed.
    fn put_secret(&mut self, lab: &mut Lab, number: usize, bytes: usize) -> Result<(), String> {
        let mut value = vec![0; bytes];
        self.prng.fill(&mut value);
        self.request(lab, &format!("PUT /secrets/{}-{number}", self.name), &value)
    }

    /// Stores large secrets and then small ones, until each size is refused. Returns the last refusal.
    fn fill(&mut self, lab: &mut Lab) -> String {
        let mut numbers = 1..;
        let mut refusal = None;
        for bytes in [3500, 400, 20] {
            refusal = numbers.find_map(|number| self.put_secret(lab, number, bytes).err());
        }
        refusal.unwrap()
    }
}

fn operators_leave_room(mut lab: Lab) {
    let lab = &mut lab;
    let mut web = Operator::create(lab, "web", "--project web", 1);
    let mut db = Operator::create(lab, "db", "--project db", 2);
    let mut ops = Operator::create(lab, "ops", "", 3);
    let mut colleague = Operator::create(lab, "web-2", "--project web", 4);
    let refusal = web.fill(lab);
    // The share belongs to the project.
    assert_contains(&colleague.put_secret(lab, 0, 1000).unwrap_err(), REFUSAL);
    db.put_secret(lab, 0, 1000).unwrap();
    assert_contains(&refusal, REFUSAL);
    assert_contains(&lab.run("config status"), "user-proj-web");
    db.fill(lab);
    ops.fill(lab);
    lab.run("user create late --role admin");
    lab.run("user token create late");
    lab.run("cluster rotate-key");

    lab.world.power_cycle(0);
    lab.wait_ms(3000);
    web.stream = lab.request(0, 80, "");
    assert_contains(&web.put_secret(lab, 0, 20).unwrap_err(), REFUSAL);
    web.put_secret(lab, 1, 20).unwrap();
    web.run(lab, "containers secrets delete web-1").unwrap();
}

#[test]
fn operators_cannot_fill_the_configuration() {
    operators_leave_room(Lab::boot_with(&[NODE], |it| Settings {
        disks: vec![DiskSettings::ssd(1024)],
        ..it
    }));
}

#[test]
fn operators_cannot_fill_the_copy_of_the_configuration_on_a_small_disk() {
    operators_leave_room(Lab::boot(&[NODE]));
}

#[test]
fn an_operator_leaves_a_part_of_each_table_to_the_others() {
    let lab = &mut Lab::boot(&[NODE]);
    let program = programs::compile("hello").unwrap();
    lab.world.put_file(0, "hello.wasm", &program).unwrap();
    lab.run("schedule run hello.wasm --name first --replicas 0");
    let mut greedy = Operator::create(lab, "greedy", "", 1);
    let mut other = Operator::create(lab, "other", "", 2);

    for (create, delete) in [
        (
            "network create n# --subnet 10.#.0.0/24",
            "network delete n#",
        ),
        ("lb create b# 80# --check none", "lb delete b#"),
        ("monitor add a# uptime > 1h", "monitor remove a#"),
        // No node has a GPU, so the replicas are only planned.
        (
            "schedule run hello --name s# --gpus 1 --replicas 32 --memory 1K",
            "schedule delete s#",
        ),
    ] {
        let line = |text: &str, number: usize| text.replace('#', &number.to_string());
        let refusal = (12..).find_map(|number| greedy.run(lab, &line(create, number)).err());
        assert_contains(&refusal.unwrap(), REFUSAL);

        other.run(lab, &line(create, 10)).unwrap();
        lab.run(&line(create, 11));

        // What the admin deletes and creates again is no longer charged to the operator.
        lab.run(&line(delete, 12));
        lab.run(&line(create, 12));
        other.run(lab, &line(delete, 10)).unwrap();

        for number in 13.. {
            if greedy.run(lab, &line(delete, number)).is_err() {
                break;
            }
        }

        let status = lab.run("config status");
        assert!(!status.contains("user-"), "{status}");
    }
}
