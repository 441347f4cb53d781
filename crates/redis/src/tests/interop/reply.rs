//! Parses and compares replies, ignoring irrelevant differences.

use std::io::BufRead;
use std::string::{String, ToString};
use std::vec::Vec;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ParsedReply {
    /// A single-line reply, including its type byte.
    Line(String),
    Bytes(Vec<u8>),
    Many(char, Vec<ParsedReply>),
}

/// Commands whose reply elements are unordered.
const UNORDERED: [&str; 16] = [
    "smembers",
    "sunion",
    "sinter",
    "sdiff",
    "spop",
    "srandmember",
    "hkeys",
    "hvals",
    "hgetall",
    "hrandfield",
    "keys",
    "scan",
    "hscan",
    "sscan",
    "zscan",
    "zrandmember",
];
/// Commands whose reply elements form pairs, unless they are nested.
const PAIRED: [&str; 3] = ["hgetall", "hscan", "zscan"];
/// Commands whose replies may differ because the servers read the clock at different times.
const TIMES: [&str; 4] = ["ttl", "pttl", "expiretime", "pexpiretime"];

impl ParsedReply {
    pub(crate) fn read(from: &mut impl BufRead) -> Self {
        let mut line = String::new();
        from.read_line(&mut line).unwrap();
        let line = line.trim_end().to_string();
        let kind = line.chars().next().expect("an answer");
        let count = line[1..].parse().unwrap_or(-1_i64);
        match kind {
            '$' if count >= 0 => {
                let mut bytes = std::vec![0; count as usize + 2];
                from.read_exact(&mut bytes).unwrap();
                bytes.truncate(count as usize);
                Self::Bytes(bytes)
            }
            '*' | '~' | '>' if count >= 0 => {
                Self::Many(kind, (0..count).map(|_| Self::read(from)).collect())
            }
            '%' => Self::Many(kind, (0..2 * count).map(|_| Self::read(from)).collect()),
            _ => Self::Line(line),
        }
    }

    fn number(&self) -> Option<f64> {
        match self {
            Self::Line(line) => line.strip_prefix(',')?.parse().ok(),
            Self::Bytes(bytes) => std::str::from_utf8(bytes).ok()?.parse().ok(),
            Self::Many(..) => None,
        }
    }

    /// Returns whether `self` and `other` are equivalent replies to `command`.
    pub(crate) fn is_same(&self, other: &Self, command: &str, skew_ms: u64) -> bool {
        if UNORDERED.contains(&command) {
            return self.sorted(command).is_equal(&other.sorted(command));
        }
        if let (Self::Many(_, ours), Self::Many(_, theirs)) = (self, other)
            && ours.get(2) == Some(&Self::Bytes(b"radix-tree-keys".into()))
        {
            return ours[..2] == theirs[..2] && ours[6..] == theirs[6..];
        }
        let time = |reply: &Self| match reply {
            Self::Line(line) if TIMES.contains(&command) => {
                line.strip_prefix(':')?.parse::<i64>().ok()
            }
            _ => None,
        };
        match (time(self), time(other)) {
            (Some(one), Some(other)) if one > 0 => {
                let unit_ms = if command.starts_with('p') { 1 } else { 1000 };
                one.abs_diff(other) <= (2000 + skew_ms).div_ceil(unit_ms)
            }
            _ => self.is_equal(other),
        }
    }

    /// Compares the replies to a transaction, which began with `commands[0]`.
    pub(crate) fn is_same_list(&self, other: &Self, commands: &[String], skew_ms: u64) -> bool {
        let (Self::Many(_, ours), Self::Many(_, theirs)) = (self, other) else {
            return self == other;
        };
        let mut pairs = ours.iter().zip(theirs);
        // A rejected command has no reply here, but it aborts the whole transaction.
        ours.len() == theirs.len()
            && ours.len() == commands.len() - 1
            && pairs
                .by_ref()
                .zip(&commands[1..])
                .all(|((one, other), name)| one.is_same(other, name, skew_ms))
    }

    /// Compares two replies. Numbers may differ in form: Redis writes up to 17 digits, even if fewer suffice.
    fn is_equal(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Many(kind, ours), Self::Many(other, theirs)) => {
                kind == other
                    && ours.len() == theirs.len()
                    && ours
                        .iter()
                        .zip(theirs)
                        .all(|(one, other)| one.is_equal(other))
            }
            _ if self == other => true,
            _ => match (self.number(), other.number()) {
                (Some(one), Some(other)) => {
                    one == other || (one - other).abs() <= one.abs() * 1e-15
                }
                _ => false,
            },
        }
    }

    fn sorted(&self, command: &str) -> Self {
        let Self::Many(kind, elements) = self else {
            return self.clone();
        };
        // The cursor comes first, then the list.
        if let [Self::Bytes(_), list @ Self::Many(..)] = &elements[..]
            && command.ends_with("scan")
        {
            return Self::Many(
                *kind,
                Vec::from([elements[0].clone(), list.sorted(command)]),
            );
        }
        let are_nested = elements
            .iter()
            .all(|element| matches!(element, Self::Many(..)));
        let width = if PAIRED.contains(&command) && !are_nested && elements.len() % 2 == 0 {
            2
        } else {
            1
        };
        let mut groups: Vec<&[Self]> = elements.chunks(width).collect();
        groups.sort_by_key(|group| std::format!("{group:?}"));
        Self::Many(*kind, groups.concat())
    }
}
