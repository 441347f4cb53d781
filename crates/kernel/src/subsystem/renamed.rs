//! The names that commands had in earlier versions.
//!
//! Scripts and saved security policies still use them, so an entry is never removed.

/// A former name, and the present one.
pub const RENAMED: &[(&str, &str)] = &[
    ("bft admit", "bft add"),
    ("bft withdraw", "bft cancel"),
    ("containers images remove", "containers images delete"),
    ("containers inspect", "containers show"),
    ("containers limit", "containers set"),
    ("containers pods remove", "containers pods delete"),
    ("containers ps", "containers list"),
    ("containers remove", "containers delete"),
    ("containers rm", "containers delete"),
    ("containers rmi", "containers images delete"),
    ("containers secrets remove", "containers secrets delete"),
    ("diststore grant", "diststore keys create"),
    ("diststore revoke", "diststore keys delete"),
    ("dtxn del", "dtxn delete"),
    ("firewall forget", "firewall flows delete"),
    ("kv del", "kv delete"),
    ("kv scan", "kv list"),
    ("log-previous", "log previous"),
    ("mem forget", "mem leaks reset"),
    ("mesh deregister", "mesh remove"),
    ("mesh route", "mesh routes add"),
    ("mesh unroute", "mesh routes remove"),
    ("raft found", "raft create"),
    ("raft revoke", "raft tokens delete"),
    ("raft token", "raft add"),
    ("schedule enable", "schedule undrain"),
    ("schedule remove", "schedule delete"),
    ("schedule why", "schedule show"),
    ("security context remove", "security context delete"),
    ("storage get", "storage keys get"),
    ("storage list", "storage keys list"),
    ("storage put", "storage keys put"),
    ("storage remove", "storage keys delete"),
    ("tls remove", "tls delete"),
    ("trace-ring", "trace ring"),
    ("user remove", "user delete"),
    ("user token revoke", "user token delete"),
];

pub fn former_names(name: &str) -> impl Iterator<Item = &'static str> {
    RENAMED.iter().filter(move |it| it.1 == name).map(|it| it.0)
}
