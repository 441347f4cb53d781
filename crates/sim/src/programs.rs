//! Small WebAssembly programs, written as text, for containers in tests.

macro_rules! programs {
    ($($name:literal)+) => { &[$( ($name, include_str!(concat!("../programs/", $name, ".wat"))) ),+] };
}

/// The name and source text of each program.
pub const ALL: &[(&str, &str)] = programs!["bulk" "cgi" "check" "churn" "count" "deep" "dial" "guestbook" "hello" "hoard" "journal" "nap" "pulse" "random" "secret" "sleep" "spin" "trap" "visits" "web"];

pub fn compile(name: &str) -> Result<Vec<u8>, String> {
    let mut all = ALL.iter();
    let found = all.find(|(other, _)| *other == name);
    let (_, text) = found.ok_or_else(|| format!("there is no program {name}"))?;
    wat::parse_str(text).map_err(|error| error.to_string())
}
