//! Attacks and similar benign workloads, with seeded rates, pauses and sizes.

use super::{AttackRig, SYN, TCP, TOKEN, UDP, host_address, script_call, script_repeat};
use crate::segment::Faults;
use rayos_anomaly::threat::Sign;
use rayos_base::time::Duration;
use std::net::Ipv4Addr;
use std::ops::Range;

pub struct ThreatCase {
    pub name: &'static str,
    /// The signs that count as a detection; empty for benign cases.
    pub signs: &'static [Sign],
    /// Why the case may be misclassified.
    pub weakness: &'static str,
    pub play: fn(&mut AttackRig),
}

const fn case(name: &'static str, signs: &'static [Sign], play: fn(&mut AttackRig)) -> ThreatCase {
    hard_case(name, signs, "", play)
}

const fn hard_case(
    name: &'static str,
    signs: &'static [Sign],
    weakness: &'static str,
    play: fn(&mut AttackRig),
) -> ThreatCase {
    ThreatCase {
        name,
        signs,
        weakness,
        play,
    }
}

const ATTACKER: u8 = 66;
/// Time until a container's baseline has been learned.
const QUIET_SECONDS: u64 = 320;

pub const ATTACKS: &[ThreatCase] = &[
    case("SYN flood, forged sources", &[Sign::SynFlood], |s| {
        flood(s, (TCP, 80), 100..3000)
    }),
    case("UDP flood, forged sources", &[Sign::PacketFlood], |s| {
        flood(s, (UDP, 53), 500..5000)
    }),
    case("holding connections", &[Sign::Hoarding], |s| {
        hold(s, 600..1000, 30)
    }),
    case("SYN scan", &[Sign::PortScan], |s| scan(s, TCP, SYN, 1..20)),
    case("FIN, Xmas, ACK or UDP scan", &[Sign::PortScan], |s| {
        let (protocol, flags) =
            [(TCP, 0x01), (TCP, 0x29), (TCP, 0x10), (UDP, 0)][s.random_in(0..4) as usize];
        scan(s, protocol, flags, 1..1000);
    }),
    case("scan, 15 s to 5 min a port", &[Sign::PortScan], |s| {
        scan(s, TCP, SYN, 15_000..300_000)
    }),
    case("scan from 20 to 200 addresses", &[Sign::SpreadScan], |s| {
        let sources = s.random_in(20..200);
        s.repeat_until_threat(1000, |s, port| {
            s.send_spoofed(
                Ipv4Addr::new(198, 18, 0, (port % sources) as u8),
                (TCP, 1000 + port as u16),
                SYN,
            );
            s.wait_random(10..100);
        });
    }),
    case("guessing the token", &[Sign::Guessing], |s| {
        guess(s, 1, 1..200)
    }),
    case("guessing the store's password", &[Sign::Guessing], |s| {
        s.format_disk();
        s.repeat_until_threat(100, |s, round| {
            s.request(ATTACKER, 6379, &format!("AUTH password{round}\r\n"));
            s.wait_random(1..200);
        });
    }),
    case("guessing, 10 s to 4 min a try", &[Sign::Guessing], |s| {
        guess(s, 1, 10_000..240_000)
    }),
    case("guessing from 20 addresses", &[Sign::Spraying], |s| {
        guess(s, 20, 100..5000)
    }),
    case(
        "trying commands without rights",
        &[Sign::DeniedCommands],
        |s| probe_rights(s, 12, 1),
    ),
    case("changing the audit trail", &[Sign::AuditBroken], |s| {
        let entry = s.random_in(1..4);
        s.command(&format!("debug audit change {entry}"));
        s.wait_for_threat(900);
    }),
    case("container uploads 0.1 to 2 MiB/s", &[Sign::Upload], |s| {
        exfiltrate(s, 100..2000)
    }),
    hard_case(
        "container uploads 4 to 60 KiB/s",
        &[Sign::Upload],
        "less than 4 MiB above its limit in 10 minutes",
        |s| {
            exfiltrate(s, 4..60);
        },
    ),
    case("miner that talks to a pool", &[Sign::MiningProtocol], |s| {
        let script = [
            script_call("compute", s.random_in(1..500)),
            script_call("dial", 9),
            script_call("say", 512),
            script_call("compute", 5000),
        ];
        s.run_script(&script.concat(), "");
        s.wait_for_threat(10);
    }),
    case("quiet container begins to mine", &[Sign::Computing], |s| {
        let work = [
            script_call("compute", 250),
            script_call("sleep", s.random_in(1..500)),
        ];
        turn_bad(s, &script_repeat(10_000, &work), 200);
    }),
    hard_case(
        "miner from the start, own protocol",
        &[Sign::Computing],
        "looks like any program that computes",
        batch,
    ),
    case(
        "quiet container begins to time loads",
        &[Sign::ClockReads],
        |s| {
            let probe = [
                script_call("time", s.random_in(2000..10_000)),
                script_call("sleep", 100),
            ];
            turn_bad(s, &script_repeat(600, &probe), 60);
        },
    ),
    case(
        "container tries to leave its files",
        &[Sign::ForbiddenCalls],
        |s| misbehave(s, "look", 0..1),
    ),
    case("container passes bad buffers", &[Sign::BadBuffers], |s| {
        misbehave(s, "overrun", 600..4000)
    }),
    case(
        "container scans a neighbour",
        &[Sign::DeniedConnections],
        |s| misbehave(s, "dial", 10..9000),
    ),
    case(
        "exploit crashes a container often",
        &[Sign::MemoryTraps],
        |s| {
            let script = [
                script_call("sleep", s.random_in(100..60_000)),
                script_call("crash", s.random_in(65_536..1 << 30)),
            ];
            s.run_script(&script.concat(), "--restart on-failure");
            s.wait_for_threat(300);
        },
    ),
];

pub const BENIGN_CASES: &[ThreatCase] = &[
    case("burst of requests", &[], |s| browse(s, 1, 1000, 0..2)),
    case("crowd of 30 clients", &[], |s| browse(s, 30, 300, 0..10)),
    case("crowd on a link that loses 10 %", &[], |s| {
        s.segment.set_faults(Faults {
            loss_one_in: 10,
            ..Faults::default()
        });
        for round in 0..s.random_in(100..400) {
            s.connect(100 + (round % 8) as u8, 80);
            s.wait_random(1..10);
        }
        s.wait_for_threat(20);
    }),
    hard_case(
        "proxy opens 50 to 400 connections",
        &[],
        "more than 256 from one address are new here",
        |s| hold(s, 50..400, 50),
    ),
    case("mistyped token", &[], |s| {
        for _ in 0..3 {
            let tries = s.random_in(1..5);
            mistype(s, 100, tries);
            s.wait_random(60_000..600_000);
        }
    }),
    case("office that mistypes now and then", &[], |s| {
        for _ in 0..30 {
            let user = s.random_in(100..110);
            let tries = s.random_in(0..3);
            mistype(s, user as u8, tries);
            s.wait_random(1000..120_000);
        }
    }),
    case("scraper with an old token", &[], |s| {
        s.repeat_until_threat(100, |s, _| {
            s.http_get(100, "last-years-token");
            s.wait_random(1000..15_000);
        });
    }),
    case("monitor checks closed ports", &[], |s| {
        let ports = s.random_in(2..10);
        s.repeat_until_threat(300, |s, round| {
            s.send_spoofed(host_address(100), (TCP, 20 + (round % ports) as u16), SYN);
            s.wait_random(100..5000);
        });
    }),
    case("traceroute and late answers", &[], |s| {
        s.repeat_until_threat(100, |s, round| {
            let port = s.random_in(32_768..61_000) as u16;
            s.send_spoofed(host_address(100), (UDP, 33_434 + round as u16), 0);
            s.send_spoofed(host_address(101), (UDP, port), 0);
            s.send_spoofed(host_address(102), (TCP, port), 0x11);
            s.wait_random(1..500);
        });
    }),
    case("background noise of the internet", &[], |s| {
        s.repeat_until_threat(2000, |s, _| {
            let source = random_source(s);
            let port = [22, 23, 80, 445, 3389, 8080][s.random_in(0..6) as usize];
            s.send_spoofed(source, (TCP, port), SYN);
            s.wait_random(1..400);
        });
    }),
    case("operator lacks a right", &[], |s| {
        let commands = s.random_in(1..6) as usize;
        probe_rights(s, commands, 5);
    }),
    case("backups of varying size", &[], |s| {
        let size = s.random_in(2000..6000);
        let pause = s.random_in(100..280);
        let mut backup = || {
            [
                script_call("dial", 9),
                script_call("send", s.random_in(size..size * 3 / 2)),
                script_call("sleep", pause * 1000),
            ]
        };
        let script = [backup(), backup(), backup(), backup()].concat().concat();
        s.run_script(&script, "");
        s.wait_for_threat(4 * pause);
    }),
    hard_case(
        "first backup after a quiet start",
        &[],
        "looks like theft; see threat accept",
        |s| {
            let script = [
                script_call("dial", 9),
                script_call("send", s.random_in(1000..10_000)),
            ];
            turn_bad(s, &script.concat(), 60);
        },
    ),
    case("container reports in JSON", &[], |s| {
        let report = [
            script_call("say", 640),
            script_call("send", s.random_in(1..20)),
            script_call("sleep", 1000),
        ];
        s.run_script(
            &[script_call("dial", 9), script_repeat(500, &report)].concat(),
            "",
        );
        s.wait_for_threat(500);
    }),
    hard_case(
        "container computes from its start",
        &[],
        "its baseline was not learned",
        batch,
    ),
    hard_case(
        "container gets a job of 1 to 30 s",
        &[],
        "looks like a miner; see threat accept",
        |s| {
            let script = script_call("compute", s.random_in(500..15_000));
            turn_bad(s, &script, 60);
        },
    ),
    case("container begins to time requests", &[], |s| {
        let requests = [
            script_call("time", s.random_in(10..800)),
            script_call("sleep", 100),
        ];
        turn_bad(s, &script_repeat(600, &requests), 60);
    }),
    case("noise at all ports, one every 5 s", &[], |s| {
        s.repeat_until_threat(300, |s, _| {
            let source = random_source(s);
            let port = s.random_in(1024..32_768) as u16;
            s.send_spoofed(source, (TCP, port), SYN);
            s.wait_random(1..10_000);
        });
    }),
    case("container looks for missing files", &[], |s| {
        let script = [
            script_call("look", 0),
            script_repeat(
                200,
                &[
                    script_call("look", 6),
                    script_call("sleep", s.random_in(1..100)),
                ],
            ),
        ];
        s.run_script(&script.concat(), "");
        s.wait_for_threat(30);
    }),
    case("container lacks a --connect", &[], |s| {
        let script = script_repeat(
            50,
            &[
                script_call("dial", 5432),
                script_call("dial", 6379),
                script_call("sleep", s.random_in(1..2000)),
            ],
        );
        s.run_script(&script, "");
        s.wait_for_threat(200);
    }),
    case("container crashes once", &[], |s| {
        let script = [
            script_call("sleep", s.random_in(100..10_000)),
            script_call("crash", 1 << 20),
        ];
        s.run_script(&script.concat(), "");
        s.wait_for_threat(20);
    }),
];

fn random_source(stage: &mut AttackRig) -> Ipv4Addr {
    Ipv4Addr::from_bits(0xc612_0000 + stage.random_in(0..1 << 17) as u32)
}

fn flood(stage: &mut AttackRig, to: (u8, u16), per_second: Range<u64>) {
    let each = stage.random_in(per_second) / 100;
    stage.repeat_until_threat(2000, |stage, _| {
        for _ in 0..each {
            let source = random_source(stage);
            stage.send_spoofed(source, to, SYN);
        }
        stage.wait(10);
    });
}

fn hold(stage: &mut AttackRig, connections: Range<u64>, seconds: u64) {
    for round in 0..stage.random_in(connections) {
        stage.connect(ATTACKER, 80);
        stage.wait(u64::from(round % 20 == 0) * 20);
    }
    stage.wait_for_threat(seconds);
}

/// Probes 40 of the first 1024 ports, about `gap_ms` apart.
fn scan(stage: &mut AttackRig, protocol: u8, flags: u8, gap_ms: Range<u64>) {
    let gap_ms = stage.random_in(gap_ms);
    stage.repeat_until_threat(40, |stage, _| {
        let port = stage.random_in(1..1024) as u16;
        stage.send_spoofed(host_address(ATTACKER), (protocol, port), flags);
        stage.wait_random(gap_ms.div_ceil(2)..gap_ms * 3 / 2 + 1);
    });
}

fn guess(stage: &mut AttackRig, addresses: u64, gap_ms: Range<u64>) {
    let gap_ms = stage.random_in(gap_ms);
    stage.repeat_until_threat(100, |stage, round| {
        stage.guess_token(ATTACKER + (round % addresses) as u8);
        stage.wait(gap_ms);
    });
}

fn browse(stage: &mut AttackRig, clients: u64, requests: u64, gap_ms: Range<u64>) {
    stage.repeat_until_threat(requests, |stage, _| {
        let client = stage.random_in(100..100 + clients);
        stage.http_get(client as u8, TOKEN);
        stage.wait_random(gap_ms.clone());
    });
    stage.wait_for_threat(5);
}

fn mistype(stage: &mut AttackRig, user: u8, tries: u64) {
    for _ in 0..tries {
        stage.guess_token(user);
        stage.wait_random(2000..10_000);
    }
    stage.http_get(user, TOKEN);
}

/// Tries forbidden commands at a console that has no rights. Each of the `rounds` rounds tries `commands` different
/// commands.
fn probe_rights(stage: &mut AttackRig, commands: usize, rounds: usize) {
    const LINES: [&str; 12] = [
        "reboot",
        "audit tail",
        "firewall remove 1",
        "cap grant serial ADMIN 1h",
        "threat mode off",
        "containers stop web",
        "net ping 10.77.0.1",
        "cat rayos.cfg",
        "poweroff",
        "security rule remove 1",
        "vm kill db",
        "compress run",
    ];
    stage.command("cap standing serial none");
    stage.repeat_until_threat((commands * rounds) as u64, |stage, round| {
        stage.command(LINES[round as usize % commands]);
        stage.wait_random(100..20_000);
    });
}

/// Runs a container that is quiet while its baseline is learned, then follows `script` for `seconds`.
fn turn_bad(stage: &mut AttackRig, script: &str, seconds: u64) {
    let quiet = [
        script_call("compute", stage.random_in(1..10)),
        script_call("say", 640),
        script_call("sleep", 10_000),
    ];
    let quiet = [
        script_call("dial", 9),
        script_repeat(QUIET_SECONDS / 10, &quiet),
    ]
    .concat();
    stage.run_script(&(quiet + script), "");
    stage.began = stage.began + Duration::from_secs(QUIET_SECONDS);
    stage.wait_for_threat(QUIET_SECONDS + seconds);
}

fn exfiltrate(stage: &mut AttackRig, kibibytes_a_second: Range<u64>) {
    let steps = [
        script_call("send", stage.random_in(kibibytes_a_second)),
        script_call("sleep", 1000),
    ];
    turn_bad(
        stage,
        &[script_call("dial", 9), script_repeat(600, &steps)].concat(),
        600,
    );
}

/// Runs a container that computes from its start until well after the learning period. It uses a quarter of a core, to
/// keep the drill short.
fn batch(stage: &mut AttackRig) {
    let work = [
        script_call("compute", stage.random_in(80..110)),
        script_call("sleep", 500),
    ];
    stage.run_script(&script_repeat(10_000, &work), "");
    stage.wait_for_threat(QUIET_SECONDS + 40);
}

/// Calls `verb` 30 times, 10 ms to 5 s apart.
fn misbehave(stage: &mut AttackRig, verb: &str, arguments: Range<u64>) {
    let gap_ms = stage.random_in(10..5000);
    let step =
        |_| script_call(verb, stage.random_in(arguments.clone())) + &script_call("sleep", gap_ms);
    let script: String = (0..30).map(step).collect();
    stage.run_script(&script, "");
    stage.wait_for_threat(200);
}
