//! The keys `ports` and `expose`.

use crate::model::{Located, Port};
use crate::reader::{ITEMS_MAX, Reader, is_mapping};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::RangeInclusive;
use rayos_yaml::YamlNode;

const INVALID: &str = "invalid port; expected [[ADDRESS:]PUBLISHED:]TARGET[/udp], such as 8081:80";
const KEYS: [&str; 7] = [
    "host_ip",
    "published",
    "target",
    "protocol",
    "mode",
    "name",
    "app_protocol",
];

impl Reader<'_> {
    pub(crate) fn read_ports(&mut self, node: &YamlNode, ports: &mut Vec<Located<Port>>) {
        for item in self.items(node) {
            self.read_port(item, ports);
        }
    }

    fn read_port(&mut self, node: &YamlNode, ports: &mut Vec<Located<Port>>) -> Option<()> {
        let text = self.short_syntax(node)?;
        for port in self.check(node.line, parse(&text).ok_or(INVALID))? {
            self.charge(node.line, size_of::<Port>())?;
            if ports.len() == ITEMS_MAX {
                self.fail(
                    node.line,
                    format_args!("too many ports (at most {ITEMS_MAX})"),
                );
                return None;
            }
            if ports.iter().all(|it| it.value != port) {
                ports.push(self.at(node.line, port));
            }
        }
        Some(())
    }

    fn short_syntax(&mut self, node: &YamlNode) -> Option<String> {
        if !is_mapping(node) {
            return self.text(node);
        }
        self.allow_keys(node, &KEYS);
        let values = KEYS.map(|key| self.text(node.get(key)?));
        let [address, published, target, protocol, ..] = values.map(Option::unwrap_or_default);
        Some(format!("{address}:{published}:{target}/{protocol}"))
    }
}

fn parse(text: &str) -> Option<impl Iterator<Item = Port>> {
    let (text, protocol) = text.split_once('/').unwrap_or((text, ""));
    let is_udp = match &*protocol.to_ascii_lowercase() {
        "" | "tcp" => false,
        "udp" => true,
        _ => return None,
    };

    let mut parts = text.rsplitn(3, ':');
    let targets = parse_range(parts.next()?)?;
    let mut published = match parts.next() {
        None | Some("" | "0") => None,
        Some(range) => Some(parse_range(range)?),
    };
    let host_ip = match parts.next() {
        None | Some("") => None,
        Some(address) => Some(address.trim_matches(['[', ']']).parse().ok()?),
    };

    let is_pairwise = targets.len() > 1;
    if is_pairwise
        && published
            .as_ref()
            .is_some_and(|it| it.len() != targets.len())
    {
        return None;
    }

    Some(targets.map(move |target| {
        let published = match &mut published {
            Some(range) if is_pairwise => range.next().map(|it| it..=it),
            whole => whole.clone(),
        };
        Port {
            host_ip,
            published,
            target,
            is_udp,
        }
    }))
}

fn parse_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first = first.parse().ok()?;
    let last = last.parse().ok()?;
    (1..=last).contains(&first).then_some(first..=last)
}
