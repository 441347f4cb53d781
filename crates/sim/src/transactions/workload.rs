//! Random requests on lists, registers, bank accounts and sets of coins.

use super::cycles::{self, Step, Transaction, TransactionOutcome};
use crate::history::{Operation, RegisterAction, RegisterResult, is_linearizable};
use rayos_base::prng::Prng;
use std::collections::BTreeMap;
use std::io::BufRead;
use std::sync::{Mutex, MutexGuard};

/// Number of lists in use at a time. Every few steps a new one replaces the oldest.
const LISTS: u64 = 8;
const STEPS_A_LIST: u64 = 16;
const OPERATIONS_A_REGISTER: u64 = 16;
const ACCOUNTS: u64 = 6;
const PURSES: u64 = 3;
/// Number of keys that are written only once. Every scan must find them.
const RESTING: usize = 12;
// Each script must be one word of a line, so they have neither spaces nor quotes.
const CALL_SCRIPT: &str = "return(redis.call(ARGV[1],KEYS[1],unpack(ARGV,2)))";
const SWAP_SCRIPT: &str =
    "return(redis.call([[GET]],KEYS[1])or[[0]])==ARGV[1]and(redis.call([[SET]],KEYS[1],ARGV[2]))";

pub trait Connection {
    /// Sends lines and returns the reply to the last one; `None` if the connection is lost.
    fn ask(&mut self, lines: &str) -> impl Future<Output = Option<Reply>>;
}

#[derive(Default)]
pub struct Workload(Mutex<Seen>);

#[derive(Default)]
struct Seen {
    /// A logical clock that counts events. Its values give the order in which the events happened.
    clock: u64,
    steps: u64,
    register_operations: u64,
    transactions: Vec<Transaction>,
    registers: BTreeMap<u64, Vec<Operation>>,
    violations: Vec<String>,
}

/// Even keys are comma-separated strings; odd keys are Redis lists and streams in turn. Scripts do some of the appends.
fn command(step: &Step) -> String {
    match *step {
        Step::Append(key, value) => {
            let (name, args) = match key % 4 {
                1 => ("RPUSH", format!("{value}")),
                3 => ("XADD", format!("* value {value}")),
                _ => ("APPEND", format!(",{value}")),
            };
            match value % 4 {
                0 => format!("EVAL {CALL_SCRIPT} 1 {key}:list {name} {args}\n"),
                _ => format!("{name} {key}:list {args}\n"),
            }
        }
        Step::Read(key, _) => match key % 4 {
            1 => format!("LRANGE {key}:list 0 -1\n"),
            3 => format!("XRANGE {key}:list - +\n"),
            _ => format!("GET {key}:list\n"),
        },
    }
}

async fn ask_ok(connection: &mut impl Connection, lines: &str) -> Option<Reply> {
    connection
        .ask(lines)
        .await
        .filter(|it| !matches!(it, Reply::Error(_)))
}

impl Workload {
    /// Patterns that match all keys of the workload.
    pub const KEY_PATTERNS: [&'static str; 6] = [
        "*:list",
        "*:register",
        "*:account",
        "*:purse",
        "*:resting",
        "swaps",
    ];

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.0.lock().unwrap_or_else(|it| it.into_inner())
    }

    fn tick(&self) -> u64 {
        let mut seen = self.seen();
        seen.clock += 1;
        seen.clock
    }

    pub async fn prepare(connection: &mut impl Connection) -> Option<()> {
        let resting: String = (0..RESTING).map(|it| format!(" {it}:resting 1")).collect();
        ask_ok(
            connection,
            &format!("MULTI\nSADD 0:purse 0 1 2\nMSET{resting}\nEXEC"),
        )
        .await
        .map(drop)
    }

    /// Performs one random operation; `None` if it failed.
    pub async fn run_random_op(
        &self,
        connection: &mut impl Connection,
        prng: &mut Prng,
    ) -> Option<()> {
        let a = prng.below(ACCOUNTS);
        let b = prng.below(ACCOUNTS);
        let amount = prng.below(100);

        match prng.below(20) {
            0..5 => self.run(connection, self.steps(1, prng)).await,
            5..9 => self.run(connection, self.steps(2 + a % 3, prng)).await,
            9..13 => self.interact(connection, self.steps(2 + a % 2, prng)).await,
            13..15 => ask_ok(
                connection,
                &format!("MULTI\nDECRBY {a}:account {amount}\nINCRBY {b}:account {amount}\nEXEC"),
            )
            .await
            .map(drop),
            15 => ask_ok(
                connection,
                &format!(
                    "SMOVE {}:purse {}:purse {}",
                    a % PURSES,
                    b % PURSES,
                    amount % 3
                ),
            )
            .await
            .map(drop),
            16 => self.audit(connection).await,
            _ => self.use_register(connection, a % 3).await,
        }
    }

    fn steps(&self, count: u64, prng: &mut Prng) -> Vec<Step> {
        let mut seen = self.seen();
        let step = |_| {
            seen.steps += 1;
            let key = seen.steps / STEPS_A_LIST + prng.below(LISTS);
            if prng.one_in(2) {
                Step::Append(key, seen.steps as i64)
            } else {
                Step::Read(key, Vec::new())
            }
        };
        (0..count).map(step).collect()
    }

    fn record(&self, called: u64, steps: Vec<Step>, reply: Option<Reply>) -> Option<()> {
        let end = match reply {
            Some(Reply::Error(text)) if !text.starts_with("UNKNOWN") => TransactionOutcome::Aborted,
            None | Some(Reply::Error(_)) => TransactionOutcome::Unknown,
            Some(_) => TransactionOutcome::Committed(self.tick()),
        };
        self.seen()
            .transactions
            .push(Transaction { called, steps, end });
        matches!(end, TransactionOutcome::Committed(_)).then_some(())
    }

    async fn run(&self, connection: &mut impl Connection, mut steps: Vec<Step>) -> Option<()> {
        let called = self.tick();
        let is_one = steps.len() == 1;
        let lines: String = steps.iter().map(command).collect();
        let reply = connection
            .ask(&if is_one {
                lines
            } else {
                format!("MULTI\n{lines}EXEC")
            })
            .await;
        let replies = match &reply {
            Some(Reply::Array(all)) if !is_one => all,
            one => one.as_slice(),
        };
        for (step, reply) in steps.iter_mut().zip(replies) {
            if let Step::Read(_, list) = step {
                *list = reply.numbers();
            }
        }
        self.record(called, steps, reply)
    }

    /// Appends to lists by reading each value and writing it back.
    async fn interact(&self, connection: &mut impl Connection, mut steps: Vec<Step>) -> Option<()> {
        let called = self.tick();
        let id = ask_ok(connection, "DTXN BEGIN").await?.text();
        for step in &mut steps {
            let (Step::Append(key, _) | Step::Read(key, _)) = step;
            *key &= !1;
            let old = ask_ok(connection, &format!("DTXN GET {id} {key}:list")).await?;
            match step {
                Step::Read(_, list) => *list = old.numbers(),
                Step::Append(key, value) => drop(
                    ask_ok(
                        connection,
                        &format!("DTXN PUT {id} {key}:list {},{value}", old.text()),
                    )
                    .await?,
                ),
            }
        }
        self.record(
            called,
            steps,
            connection.ask(&format!("DTXN COMMIT {id}")).await,
        )
    }

    /// Like `ask_ok`, but `ERR` is a violation: a command that is always refused would be trivially linearizable.
    async fn ask_valid(&self, connection: &mut impl Connection, line: &str) -> Option<Reply> {
        match connection.ask(line).await? {
            Reply::Error(text) if text.starts_with("ERR") => self.seen().violations.push(text),
            Reply::Error(_) => {}
            reply => return Some(reply),
        }
        None
    }

    /// Of three registers, one is a bit field, and one is swapped by a script instead of a transaction.
    async fn use_register(&self, connection: &mut impl Connection, kind: u64) -> Option<()> {
        self.seen().register_operations += 1;
        let register = self.seen().register_operations / OPERATIONS_A_REGISTER;
        let called = self.tick();

        let key = format!("{register}:register");
        let value = |reply: Reply| reply.text().parse().unwrap_or(0);
        let (get, set) = match register % 3 {
            0 => (
                format!("BITFIELD_RO {key} GET u40 3"),
                format!("BITFIELD {key} SET u40 3 {called}"),
            ),
            _ => (format!("GET {key}"), format!("SET {key} {called}")),
        };

        let (action, answer) = match kind {
            0 => {
                let read = value(self.ask_valid(connection, &get).await?);
                (RegisterAction::Read, Some(RegisterResult::Value(read)))
            }
            1 => {
                let reply = self.ask_valid(connection, &set).await;
                (
                    RegisterAction::Write(called),
                    reply.map(|_| RegisterResult::Written),
                )
            }
            _ if register % 3 == 1 => {
                let old = value(ask_ok(connection, &get).await?);
                let swap = format!("EVAL {SWAP_SCRIPT} 1 {key} {old} {called}");
                let reply = self.ask_valid(connection, &swap).await;
                (
                    RegisterAction::Swap { old, new: called },
                    reply.map(|it| RegisterResult::Swapped(it != Reply::Null)),
                )
            }
            _ => {
                ask_ok(connection, &format!("WATCH {key}")).await?;
                let old = value(ask_ok(connection, &get).await?);
                let reply = ask_ok(connection, &format!("MULTI\n{set}\nINCR swaps\nEXEC")).await;
                if reply == Some(Reply::Null) {
                    return Some(());
                }
                (
                    RegisterAction::Swap { old, new: called },
                    reply.map(|_| RegisterResult::Swapped(true)),
                )
            }
        };

        let returned = answer.map(|answer| (self.tick(), answer));
        self.seen()
            .registers
            .entry(register)
            .or_default()
            .push(Operation {
                action,
                called,
                returned,
            });
        answer.map(drop)
    }

    async fn audit(&self, connection: &mut impl Connection) -> Option<()> {
        let accounts: String = (0..ACCOUNTS).map(|it| format!(" {it}:account")).collect();
        let purses: String = (0..PURSES)
            .map(|it| format!("SCARD {it}:purse\n"))
            .collect();
        for (lines, sum) in [
            (format!("MGET{accounts}"), 0),
            (format!("MULTI\n{purses}EXEC"), 3),
        ] {
            let numbers = ask_ok(connection, &lines).await?.numbers();
            if numbers.iter().sum::<i64>() != sum {
                self.seen()
                    .violations
                    .push(format!("{numbers:?} do not add up to {sum}"));
            }
        }
        let keys = ask_ok(connection, "KEYS *:resting").await?.text();
        if keys.split(',').count() != RESTING {
            self.seen().violations.push(format!("KEYS returns {keys}"));
        }
        Some(())
    }

    /// Reads everything once more, after all other clients have ended.
    pub async fn final_read(&self, connection: &mut impl Connection) -> Option<()> {
        let lists = self.seen().steps / STEPS_A_LIST + LISTS;
        self.run(
            connection,
            (0..lists).map(|key| Step::Read(key, Vec::new())).collect(),
        )
        .await?;
        self.audit(connection).await
    }

    /// The number of list transactions that were acknowledged.
    pub fn committed_count(&self) -> usize {
        self.seen()
            .transactions
            .iter()
            .filter(|it| matches!(it.end, TransactionOutcome::Committed(_)))
            .count()
    }

    pub fn check(&self) -> Result<(), String> {
        let seen = self.seen();
        cycles::check_history(&seen.transactions).map_err(|anomaly| format!("{anomaly:?}"))?;
        if let Some((register, history)) = seen.registers.iter().find(|it| !is_linearizable(it.1)) {
            return Err(format!(
                "register {register} is not linearizable: {history:?}"
            ));
        }
        seen.violations.first().cloned().map_or(Ok(()), Err)
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reply {
    Null,
    Text(String),
    Error(String),
    Array(Vec<Reply>),
}

impl Reply {
    pub fn read(input: &mut impl BufRead) -> Option<Self> {
        let mut line = String::new();
        input.read_line(&mut line).ok()?;
        Some(match line.strip_suffix("\r\n")?.split_at_checked(1)? {
            ("$" | "*", "-1") => Self::Null,
            ("-", text) => Self::Error(text.into()),
            ("*", count) => Self::Array(
                (0..count.parse().ok()?)
                    .map(|_: u32| Self::read(input))
                    .collect::<Option<_>>()?,
            ),
            ("$", length) => {
                let mut bytes = vec![0; length.parse::<usize>().ok()? + 2];
                input.read_exact(&mut bytes).ok()?;
                Self::Text(String::from_utf8_lossy(&bytes[..bytes.len() - 2]).into())
            }
            (_, text) => Self::Text(text.into()),
        })
    }

    /// The contents, flattened and separated by commas.
    pub fn text(&self) -> String {
        match self {
            Self::Null => String::new(),
            Self::Text(text) | Self::Error(text) => text.clone(),
            Self::Array(all) => all.iter().map(Self::text).collect::<Vec<_>>().join(","),
        }
    }

    pub fn numbers(&self) -> Vec<i64> {
        self.text()
            .split(',')
            .filter_map(|it| it.parse().ok())
            .collect()
    }
}
