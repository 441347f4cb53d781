//! `INFO`, and the recording of its statistics.
//!
//! A field of Redis is left out if there is no true figure for it.

use super::describe::VERSION;
use super::{BatchKind, RedisSession, SessionCall, SessionContext};
use crate::STORE_DATABASES;
use crate::acl::StoreUser;
use crate::clients::RedisClients;
use crate::commands::{find_command, is};
use crate::error::RedisResult;
use crate::resp::RespReplies;
use crate::state::EntryOutcome;
use crate::stats::ServerStats;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Display;

type Section = fn(&SessionContext<'_>, &RedisClients) -> String;

const SECTIONS: [(&str, Section); 10] = [
    ("Server", server),
    ("Clients", connections),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", totals),
    ("Replication", replication),
    ("Commandstats", command_stats),
    ("Errorstats", error_stats),
    ("Cluster", cluster),
    ("Keyspace", keyspace),
];

impl RedisSession {
    /// Records a blocking command that has timed out, failed or was unblocked.
    pub(super) fn record_unserved(&self, clients: &mut RedisClients) {
        if let Some(command) = find_command(self.command.as_bytes()) {
            let has_failed = self.output.latest().starts_with(b"-");
            clients.stats.record_call(command, 0, has_failed);
        }
    }

    /// Records the executed commands of the batch, whose replies are the latest output.
    pub(super) fn record_batch(
        &self,
        executed: EntryOutcome,
        node: &SessionContext<'_>,
        clients: &mut RedisClients,
    ) {
        let Some(batch) = &self.batch else { return };
        let mut replies = RespReplies(self.output.latest());
        let mut count = executed.commands;
        if batch.kind == BatchKind::Transaction && !replies.0.starts_with(b"-") {
            replies = RespReplies::elements(replies.0);
            // There are no replies if a watched key has changed.
            count = if replies.0.is_empty() {
                0
            } else {
                batch.builder.len()
            };
        }

        let stats = &mut clients.stats;
        let elapsed = node.now.since(self.started_at);
        stats.lookups.hits += executed.lookups.hits;
        stats.lookups.misses += executed.lookups.misses;

        let time_ns = elapsed.as_nanos() / count.max(1) as u64;
        for args in batch.builder.commands().take(count) {
            let reply = (executed.refused > 0).then(|| replies.next()).flatten();
            let error = reply.filter(|it| it.starts_with(b"-"));
            error.inspect(|it| stats.record_error(it));
            let is_oom = error.is_some_and(|it| it.starts_with(b"-OOM"));
            match find_command(args.at(0)) {
                Some(command) if command.may_grow && is_oom => stats.of(command).rejected += 1,
                Some(command) => stats.record_call(command, time_ns, error.is_some()),
                None => {}
            }
        }

        self.log_if_slow(batch.builder.commands(), node, clients);
    }
}

/// `CONFIG RESETSTAT`.
pub(super) fn reset_stats(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    let stats = &mut call.clients.stats;
    *stats = ServerStats::default();
    stats.expired_before = call.node.state.expired_keys();
    stats.evicted_before = call.node.state.evicted_keys();
    session.reply().ok();
    Ok(())
}

pub(super) fn info(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    let names = |word| call.args.after(1).any(|arg| is(arg, word));
    let is_all = names("all") || names("everything");
    let is_default = call.args.len() == 1 || names("default");
    let mut sections: Vec<_> = SECTIONS
        .iter()
        .filter(|(title, _)| is_all || names(title) || is_default && *title != "Commandstats")
        .map(|(title, section)| format!("# {title}\r\n{}", section(call.node, call.clients)))
        .collect();
    if is_all || names("prefixes") {
        let lines = prefixes(call.node, session.user.as_deref());
        sections.push(format!("# Prefixes\r\n{lines}"));
    }
    session.reply().bulk(sections.join("\r\n").as_bytes());
    Ok(())
}

fn lines(fields: &[(&str, &dyn Display)]) -> String {
    String::from_iter(
        fields
            .iter()
            .map(|(name, value)| format!("{name}:{value}\r\n")),
    )
}

fn server(node: &SessionContext<'_>, _: &RedisClients) -> String {
    let uptime_s = node.now.as_nanos() / 1_000_000_000;
    lines(&[
        ("redis_version", &VERSION),
        ("redis_mode", &"standalone"),
        ("os", &concat!("RayOS ", env!("CARGO_PKG_VERSION"))),
        ("arch_bits", &usize::BITS),
        ("tcp_port", &node.port),
        ("server_time_usec", &node.now_ms.saturating_mul(1000)),
        ("uptime_in_seconds", &uptime_s),
        ("uptime_in_days", &(uptime_s / 86_400)),
    ])
}

fn connections(_: &SessionContext<'_>, clients: &RedisClients) -> String {
    lines(&[
        ("connected_clients", &clients.connections.len()),
        ("blocked_clients", &clients.blocked()),
    ])
}

fn memory(node: &SessionContext<'_>, clients: &RedisClients) -> String {
    let human = |bytes: u64| match (bytes.max(1).ilog2() as usize / 10).min(4) {
        0 => format!("{bytes}B"),
        power => {
            let scaled = bytes as f64 / (1_u64 << (10 * power)) as f64;
            format!("{scaled:.2}{}", ['K', 'M', 'G', 'T'][power - 1])
        }
    };
    let used = node.state.data_bytes();
    let config = node.state.config();
    lines(&[
        ("used_memory", &used),
        ("used_memory_human", &human(used)),
        ("maxmemory", &config.cap(node.quota)),
        ("maxmemory_human", &human(config.cap(node.quota))),
        ("maxmemory_policy", &config.policy.name()),
        // A script's heap is freed when the script ends.
        ("used_memory_lua", &0),
        ("used_memory_scripts", &node.state.scripts().size_bytes()),
        (
            "number_of_cached_scripts",
            &node.state.scripts().cached().len(),
        ),
        (
            "number_of_functions",
            &node.state.scripts().function_count(),
        ),
        ("mem_clients_normal", &clients.buffers.used_bytes()),
    ])
}

/// The shares of the store. A user with limits sees only those that hold their keys.
fn prefixes(node: &SessionContext<'_>, user: Option<&StoreUser>) -> String {
    let own = user.and_then(|user| user.prefixes.as_ref());
    let is_visible =
        |name: &[u8]| own.is_none_or(|own| own.iter().any(|it| it.as_bytes().starts_with(name)));
    let quota = node.state.config().cap(node.quota);
    let usages = node.state.prefix_usages(quota);
    let visible = usages.filter(|usage| is_visible(usage.name));
    String::from_iter(visible.enumerate().map(|(index, usage)| {
        format!(
            "prefix{index}:name={},used_memory={},maxmemory={}\r\n",
            usage.name.escape_ascii(),
            usage.used_bytes,
            usage.bytes_max
        )
    }))
}

fn persistence(_: &SessionContext<'_>, clients: &RedisClients) -> String {
    let mut text = lines(&[
        ("loading", &u8::from(clients.loading.is_some())),
        ("rdb_bgsave_in_progress", &0),
        ("aof_enabled", &1),
        ("aof_rewrite_in_progress", &0),
    ]);
    if let Some(progress) = clients.loading {
        text += &lines(&[
            ("loading_total_bytes", &progress.total_bytes),
            ("loading_loaded_bytes", &progress.loaded_bytes),
            ("loading_loaded_perc", &progress.percent()),
        ]);
    }
    text
}

fn totals(node: &SessionContext<'_>, clients: &RedisClients) -> String {
    let state = node.state;
    let stats = &clients.stats;
    let commands: u64 = stats.commands().map(|(_, it)| it.calls).sum();
    let expired = state.expired_keys().saturating_sub(stats.expired_before);
    let evicted = state.evicted_keys().saturating_sub(stats.evicted_before);
    let shard_channels = clients.shard_channels.topic_names().len();
    lines(&[
        ("total_connections_received", &stats.connections),
        ("total_commands_processed", &commands),
        ("total_error_replies", &stats.errors),
        ("client_connections_dropped", &clients.counters.dropped),
        ("expired_keys", &expired),
        ("evicted_keys", &evicted),
        ("keyspace_hits", &stats.lookups.hits),
        ("keyspace_misses", &stats.lookups.misses),
        ("pubsub_channels", &clients.channels.topic_names().len()),
        ("pubsub_patterns", &clients.patterns.topic_names().len()),
        ("pubsubshard_channels", &shard_channels),
    ])
}

fn replication(node: &SessionContext<'_>, _: &RedisClients) -> String {
    lines(&[
        ("role", &"master"),
        ("connected_slaves", &0),
        ("rayos_node", &node.number),
    ])
}

fn command_stats(_: &SessionContext<'_>, clients: &RedisClients) -> String {
    String::from_iter(clients.stats.commands().map(|(name, it)| {
        let calls = it.calls;
        let usec = it.time_ns / 1000;
        let rejected = it.rejected;
        let failed = it.failed;
        let mean = usec as f64 / calls.max(1) as f64;
        format!(
            "cmdstat_{name}:calls={calls},usec={usec},usec_per_call={mean:.2},\
             rejected_calls={rejected},failed_calls={failed}\r\n"
        )
    }))
}

fn error_stats(_: &SessionContext<'_>, clients: &RedisClients) -> String {
    let line = |(code, count)| format!("errorstat_{code}:count={count}\r\n");
    clients.stats.errors_by_code.iter().map(line).collect()
}

fn cluster(node: &SessionContext<'_>, _: &RedisClients) -> String {
    let redirects = node.state.directory().is_some_and(|it| it.redirects);
    lines(&[("cluster_enabled", &u8::from(redirects))])
}

fn keyspace(node: &SessionContext<'_>, _: &RedisClients) -> String {
    String::from_iter((0..STORE_DATABASES as u8).filter_map(|number| {
        let keys = node.state.database(number).filter(|it| !it.is_empty())?;
        let expiring = keys.expiring();
        let keys = keys.len();
        Some(format!("db{number}:keys={keys},expires={expiring}\r\n"))
    }))
}
