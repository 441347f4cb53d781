//! The values of settings, and their parsers.

use super::*;
use rayos_base::digest::parse_hex;
use rayos_base::machine::DebugAction;
use rayos_base::quantity::parse_size;
use rayos_ip::nics::NIC_COUNT;
use rayos_service_spec::TextForm;
use rayos_service_spec::network::MacAddress;

pub(super) fn parse_switch(value: &str) -> Result<bool, &'static str> {
    match value {
        "1" => Ok(true),
        "0" => Ok(false),
        _ => Err("must be 0 or 1"),
    }
}

pub(super) fn parse_on_off(value: &str) -> Result<bool, &'static str> {
    match value {
        "on" => Ok(true),
        "off" => Ok(false),
        _ => Err("must be on or off"),
    }
}

pub(super) fn parse_digest(value: &str) -> Result<Digest, &'static str> {
    let mut digest = Digest::default();
    let bytes = parse_hex(value, &mut digest).map_or(0, |bytes| bytes.len());
    if bytes == digest.len() {
        Ok(digest)
    } else {
        Err("must be a SHA-256: 64 hexadecimal digits")
    }
}

pub(super) fn parse_digests(value: &str) -> Result<Vec<Digest, NATIVE_PROGRAMS_MAX>, &'static str> {
    let mut digests = Vec::new();
    for digest in value.split(',') {
        let added = digests.push(parse_digest(digest)?);
        added.map_err(|_| "at most 24 programs can be named")?;
    }
    Ok(digests)
}

pub(super) fn parse_level(value: &str) -> Result<u8, &'static str> {
    let level = value.parse().ok().filter(|level| *level <= 3);
    level.ok_or("must be 0, 1, 2 or 3")
}

/// Returns whether the boot is verbose.
pub(super) fn parse_boot(value: &str) -> Result<bool, &'static str> {
    match value {
        "quiet" => Ok(false),
        "verbose" => Ok(true),
        _ => Err("must be quiet or verbose"),
    }
}

pub(super) fn parse_boot_failure(value: &str) -> Result<DebugAction, &'static str> {
    match value {
        "panic" => Ok(DebugAction::Panic),
        "fault" => Ok(DebugAction::Fault),
        "overflow" => Ok(DebugAction::Overflow),
        "hang" => Ok(DebugAction::Hang),
        _ => Err("must be panic, fault, overflow or hang"),
    }
}

pub(super) fn parse_cloud(value: &str) -> Result<bool, &'static str> {
    match value {
        "nocloud" | "off" => Ok(value != "off"),
        _ => Err("must be nocloud or off"),
    }
}

pub(super) fn parse_name(value: &str) -> Result<HostName, &'static str> {
    let name = HostName::truncated(value);
    let is_name_char = |byte: u8| byte.is_ascii_alphanumeric() || b"-.".contains(&byte);
    if !value.is_empty() && !name.is_truncated() && value.bytes().all(is_name_char) {
        Ok(name)
    } else {
        Err("must be at most 63 letters, digits, - and .")
    }
}

pub(super) fn parse_store(value: &str) -> Result<bool, &'static str> {
    match value {
        "open" => Ok(true),
        "password" => Ok(false),
        _ => Err("must be open or password"),
    }
}

pub(super) fn parse_store_memory(value: &str) -> Result<u64, &'static str> {
    parse_size(value)
        .filter(|bytes| *bytes >= 1 << 20)
        .ok_or("must be a size such as 64M or 2G")
}

pub(super) fn parse_api(value: &str) -> Result<bool, &'static str> {
    match value {
        "open" => Ok(true),
        "token" => Ok(false),
        _ => Err("must be open or token"),
    }
}

pub(super) fn parse_url(value: &str) -> Result<Text<URL_BYTES_MAX>, &'static str> {
    let url = Text::truncated(value);
    let has_scheme = value.starts_with("http://") || value.starts_with("https://");
    if has_scheme && !url.is_truncated() {
        Ok(url)
    } else {
        Err("must be a URL such as http://10.0.0.3:9093/alerts")
    }
}

/// Parses the `syslog` setting. Only the log levels are validated here; the syslog client parses the rest.
pub(super) fn parse_syslog(value: &str) -> Result<Text<SYSLOG_BYTES_MAX>, &'static str> {
    let target = Text::truncated(value);
    if let Some((_, levels)) = value.split_once(',') {
        LogFilter::parse(levels)?;
    }
    if target.is_truncated() {
        Err("is too long")
    } else {
        Ok(target)
    }
}

pub(super) fn parse_keymap(value: &str) -> Result<Keymap, &'static str> {
    match value {
        "us" => Ok(Keymap::Us),
        "de" => Ok(Keymap::De),
        "fr" => Ok(Keymap::Fr),
        _ => Err("must be us, de or fr"),
    }
}

pub(super) fn parse_uplink(value: &str) -> Result<UplinkChoice, &'static str> {
    if value == "auto" {
        return Ok(UplinkChoice::Auto);
    }
    if let Some(MacAddress(mac)) = MacAddress::parse_text(value) {
        return Ok(UplinkChoice::Mac(mac));
    }
    match value.strip_prefix("eth").map(str::parse) {
        Some(Ok(port @ ..NIC_COUNT)) => Ok(UplinkChoice::Port(port)),
        _ => Err("must be auto, a port from eth0 to eth3, or a port's MAC address"),
    }
}

pub(super) fn parse_address_source(value: &str) -> Result<AddressSource, &'static str> {
    match value {
        "dhcp" => Ok(AddressSource::Dhcp),
        "off" => Ok(AddressSource::Off),
        _ => parse_fixed(value),
    }
}

fn parse_fixed(value: &str) -> Result<AddressSource, &'static str> {
    let reason = "must be dhcp, off or an address such as 10.0.0.2/24";
    let (address, prefix) = value.split_once('/').ok_or(reason)?;
    let address = address.parse().map_err(|_| reason)?;
    let prefix = prefix.parse().map_err(|_| reason)?;
    if is_host_address(address) && (1..=32).contains(&prefix) {
        Ok(AddressSource::Fixed { address, prefix })
    } else {
        Err("not a host address")
    }
}

pub(super) fn parse_gateway(value: &str) -> Result<Option<Ipv4Addr>, &'static str> {
    match value.parse() {
        Ok(address) if is_host_address(address) => Ok(Some(address)),
        Err(_) if value == "off" => Ok(None),
        _ => Err("must be off or a router's address such as 10.0.0.1"),
    }
}

pub(super) fn parse_name_servers(
    value: &str,
) -> Result<Vec<IpAddr, LEASE_ADDRESSES_MAX>, &'static str> {
    let reason = "must be off or up to 4 addresses, separated by commas";
    parse_list(value, reason, |word| {
        word.parse().ok().filter(|address| match *address {
            IpAddr::V4(address) => is_host_address(address),
            IpAddr::V6(address) => !address.is_multicast() && !address.is_unspecified(),
        })
    })
}

pub(super) fn parse_hosts(value: &str) -> Result<HostNames, &'static str> {
    let reason = "must be off or up to 4 host names without ports, separated by commas";
    parse_list(value, reason, |name| {
        let is_name = name.len() <= DNS_NAME_MAX
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte));
        (is_name || name.parse::<IpAddr>().is_ok()).then(|| Text::truncated(name))
    })
}

pub(super) fn parse_server_name(value: &str) -> Result<Option<Text<DNS_NAME_MAX>>, &'static str> {
    let names = parse_hosts(value).ok().filter(|it| it.len() <= 1);
    Ok(names
        .ok_or("must be off or the name in the server's certificate")?
        .first()
        .cloned())
}

pub(super) fn parse_time_servers(value: &str) -> Result<TimeServers, &'static str> {
    let reason = "must be off or up to 4 names or addresses, separated by commas";
    let is_name_char = |byte: u8| byte.is_ascii_alphanumeric() || b".-:".contains(&byte);
    parse_list(value, reason, |word| {
        let name = Text::truncated(word);
        let is_name = !word.is_empty() && !name.is_truncated() && word.bytes().all(is_name_char);
        is_name.then_some(name)
    })
    .map(Some)
}

/// Parses `off`, or up to `N` comma-separated items.
fn parse_list<T, const N: usize>(
    value: &str,
    reason: &'static str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Vec<T, N>, &'static str> {
    let mut items = Vec::new();
    for word in value.split(',').filter(|_| value != "off") {
        items.push(parse(word).ok_or(reason)?).map_err(|_| reason)?;
    }
    Ok(items)
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum TestService {
        Echo => "echo",
        Discard => "discard",
        Chargen => "chargen",
    }
}

impl TestService {
    pub const fn port(self) -> u16 {
        match self {
            Self::Echo => 7,
            Self::Discard => 9,
            Self::Chargen => 19,
        }
    }
}

/// The set of enabled services.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TestServiceSet([bool; TestService::ALL.len()]);

impl TestServiceSet {
    pub const NONE: Self = Self([false; TestService::ALL.len()]);

    pub const fn contains(self, service: TestService) -> bool {
        self.0[service as usize]
    }

    pub const fn with(mut self, service: TestService, is_enabled: bool) -> Self {
        self.0[service as usize] = is_enabled;
        self
    }

    /// Parses `off` or a comma-separated list of names.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let mut set = Self::NONE;
        if text == "off" {
            return Ok(set);
        }
        for name in text.split(',') {
            let service = TestService::parse(name);
            let service = service
                .ok_or("must be off, or a comma-separated list of echo, discard and chargen")?;
            set = set.with(service, true);
        }
        Ok(set)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_names_is_a_set() {
        let set = TestServiceSet::parse("chargen,echo").unwrap();
        assert!(
            set.contains(TestService::Echo)
                && set.contains(TestService::Chargen)
                && !set.contains(TestService::Discard)
        );
        for text in ["", "echo,", "daytime", "echo discard"] {
            assert!(TestServiceSet::parse(text).is_err(), "{text}");
        }
    }
}
