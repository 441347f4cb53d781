//! The lint of the shell's grammar, and the other spellings that it accepts. See docs/guide/shell.md.

use rayos_kernel::shell::catalog::aliases::{HABITS, LISTED, subcommands};
use rayos_kernel::shell::catalog::{commands, find};
use rayos_kernel::shell::invocation::resolve;
use rayos_kernel::subsystem::{Action, ArgumentKey, ArgumentKind, Command, FullCommandName};
use rayos_sim::World;

use crate::assert_contains;

/// The verbs of subcommands that change something. Add one only if none of these means the same.
const VERBS: &str = "abort accept accept-loss ack add admit anchor append apply attach begin bench cancel capture check clone close \
    commit confirm connect create dedicate defrag delegate delete detach diff disable discard disconnect drain enable exec \
    export fetch flush format get grant import inform inject install isolate join kill list load merge migrate mirror move \
    pause ping poll prune pull put read rebalance receive redirect register release reload remove renew repair rescue reset resize \
    respond restart restore resume revoke rollback rotate rotate-key run save scale scrub seal serve set shape show silence \
    skip snapshot split start stop store suspend test transfer trust type undo undrain unlock unset update verify wait watch write zero";
/// The settings of the form `NOUN SETTING VALUE`, and views that have to ask a device or another node.
const NOUNS: &str = "auto balance balloon canary class code consistency console console-login degraded depth display dns earlier \
    file heartbeat keys latency level limit mode overcommit pcrs policy previous qos quote reserve sampling standing store-password syslog \
    tenant tokens vm";
const OPPOSITES: [(&str, &str); 3] = [("create", "delete"), ("add", "remove"), ("grant", "revoke")];

/// The commands and subcommands that RayOS promises to keep.
#[rustfmt::skip]
const STABLE: &[(&str, &str)] = &[
    ("device", "list stats quota audit"),
    ("dhcp", "status leases renew release inform history"),
    ("tpm", "status pcrs log quote nv verify"),
    ("optimize", "status level bench profile stats"),
    ("cap", "list grant revoke delegate check audit"),
    ("scalability", "status vms zones policies load"),
    ("storage", "status volumes create attach detach snapshot restore delete qos"),
    ("network", "status networks bridges vlans routes nat stp"),
    ("containers", "status run list stop pause resume logs exec pods images health"),
    ("security", "status policies contexts check label"),
    ("diststore", "status nodes shards put get rebalance scrub"),
    ("audit", "status tail filter verify export compliance"),
    ("lb", "status create backends policy metrics health drain remove"),
    ("compress", "status level policy stats run"),
    ("predict", "status resources forecast anomalies accuracy"),
    ("dtxn", "status begin put get commit abort list log"),
    ("monitor", "status metrics rules alerts add ack"),
    ("profile", "status start stop report hotspots flame compare locks"),
    ("raft", "status nodes elections replication snapshots transfer add remove"),
    ("bft", "status views consensus checkpoints verify inject"),
    ("mesh", "status services register instances health routes canary mirror breakers"),
    ("trace", "status spans show latency sampling export"),
    ("schedule", "status containers nodes groups place drain migrate migration"),
    ("netio", "status packets flows offloads stats bench"),
    ("mem", "status map strategies pools frag defrag bench"),
    ("rt", "status tasks create policy analyze latency isolate"),
    ("io", "status policy queues stats bench"),
    ("net", "status interfaces sockets routes ping dns fetch qos"),
    ("health", "status predict history inject"),
    ("recover", "status strategies history run"),
    ("threat", "status events baselines respond"),
    ("observe", "status snapshot metrics logs dashboard"),
    ("vm", "list create start console stats pause resume snapshot restore migrate stop delete"),
];

fn has(list: &str, word: &str) -> bool {
    list.split(' ').any(|it| it == word)
}

fn is_name(word: &str) -> bool {
    word.bytes()
        .all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        && !word.starts_with('-')
}

/// Returns the first rule of the grammar that an action breaks.
fn lint(command: &Command, action: &Action) -> Option<&'static str> {
    let verb = action.words().last().unwrap_or("run");
    let has_sibling = |other: &str| {
        command
            .actions
            .iter()
            .any(|it| it.name == action.name.replace(verb, other))
    };
    let is_mismatched = |pair: &(&str, &str)| {
        pair.1 == verb && !has_sibling(pair.0) && OPPOSITES.iter().any(|it| has_sibling(it.0))
    };

    let positional = || action.arguments.iter().filter(|it| it.is_positional());
    let table = action.option_table();
    let named = action
        .arguments
        .iter()
        .map(|it| it.option)
        .filter(|it| !it.is_empty());
    let mut options = named.chain(table.iter().map(|it| it.long_name()));

    // The subcommands of these two are the names of tests.
    let needs_verb = action.run.is_mutating() && !has("debug selftest", command.name);
    let rules = [
        (command.name.bytes().all(|it| it.is_ascii_lowercase()) && action.words().all(is_name), "names are lower-case words"),
        (action.words().count() <= 2, "a subcommand is VERB or COLLECTION VERB"),
        (!needs_verb || has(VERBS, verb) || has(NOUNS, verb), "use a known verb"),
        (!has("ls ps inspect describe info", verb), "use list or show"),
        (!OPPOSITES.iter().any(is_mismatched), "pair create with delete, add with remove, grant with revoke"),
        (options.all(|it| it.strip_prefix("--").is_some_and(is_name)), "an option is --name"),
        (positional().filter(|it| !it.is_required).count() <= 1, "further optional arguments are options"),
        (positional().count() <= 4, "further arguments are options"),
        (positional().all(|it| it.name != "OPTION"), "declare options, so that help shows them"),
        (positional().all(|it| !matches!(it.kind, ArgumentKind::Keyword(words) if words.iter().any(|word| word.starts_with('-') || *word == "force"))), "use flag()"),
        (action.arguments.iter().enumerate().all(|(index, it)| it.is_repeated || it.index_in(action) == index), "arguments have different names"),
        (table.is_empty() || !action.has_named_arguments(), "use either named() or options_of!"),
    ];

    rules.into_iter().find(|it| !it.0).map(|it| it.1)
}

#[test]
fn all_commands_follow_the_grammar() {
    let mut findings = Vec::new();
    for command in commands() {
        for action in command.actions {
            let name = FullCommandName { command, action };
            findings.extend(lint(command, action).map(|rule| format!("{name}: {rule}")));
        }
    }
    assert!(findings.is_empty(), "{findings:#?}");
}

#[test]
fn stable_subcommands_exist_and_are_listed() {
    for (noun, verbs) in STABLE {
        let listed = subcommands(find(noun).unwrap());
        for verb in verbs.split(' ') {
            assert!(listed.iter().any(|it| it.0 == verb), "{noun} {verb}");
        }
        assert_eq!(meaning(&format!("{noun} help")), format!("help: {noun}"));
    }
}

/// Returns the action and the arguments that a line resolves to, or the error.
fn meaning(line: &str) -> String {
    match resolve(&Vec::from_iter(line.split(' '))) {
        Ok(it) => format!(
            "{}: {}",
            FullCommandName {
                command: it.command,
                action: it.action
            },
            it.arguments().join("|")
        ),
        Err(failure) => failure.text,
    }
}

#[test]
fn no_alias_hides_an_action_or_leads_nowhere() {
    for (command, action) in crate::security::gate::actions() {
        let name = FullCommandName { command, action }.to_string();
        let line = crate::security::gate::sample(command, action);
        assert!(
            meaning(&line).starts_with(&format!("{name}:")),
            "{line}: {}",
            meaning(&line)
        );
        for (alias, _) in LISTED.iter().filter(|it| it.1 == name) {
            assert_eq!(meaning(&line.replacen(&name, alias, 1)), meaning(&line));
        }
    }
    for (_, target) in [LISTED, HABITS].concat() {
        assert!(!meaning(target).starts_with("un"), "{target}");
    }
}

#[test]
fn habits_work() {
    for (line, expected) in [
        ("storage create a --size 1G", "storage create: a||1G"),
        (
            "volume create --size=1G a --type file",
            "storage create: a|file|1G",
        ),
        ("storage list", "storage volumes: "),
        (
            "vm create a --memory 1G cpus=2",
            "vm create: a|mem=1G|cpus=2",
        ),
        ("vms remove a", "vm delete: a"),
        ("container rm a -f b", "containers delete: --force|a|b"),
        ("containers delete force a", "containers delete: |force|a"),
        (
            "containers run a -- --memory=1",
            "containers run: a|--|--memory=1",
        ),
        (
            "containers run -d a --memory=1",
            "containers run: -d|a|--memory=1",
        ),
        (
            "disk write disk0 0 -- --force",
            "disk write: disk0|0|--force|",
        ),
        ("services", "schedule status: "),
        ("service status web", "schedule show: web"),
        ("secrets ls", "containers secrets: "),
        ("secret rm a", "containers secrets delete: a"),
        ("nodes", "cluster nodes: "),
        ("node drain 2", "schedule drain: 2"),
        ("log warn", "log show: warn"),
        ("logs web --tail=5", "schedule logs: web|--tail|5"),
        ("mesh route add a --to b", "mesh routes add: a|--to|b"),
        ("logs --tail 5 web", "schedule logs: web|--tail|5"),
        ("volumes remove a", "storage delete: a|"),
        ("echo a --help", "echo: a|--help"),
    ] {
        assert_eq!(meaning(line), expected, "{line}");
    }
}

#[test]
fn mistakes_are_explained_and_never_guessed_into_a_deletion() {
    for (line, expected) in [
        ("lb remove a", "did you mean \"lb delete\"?"),
        ("storage create a file 1G", "unexpected argument \"file\""),
        ("reboot force", "unexpected argument \"force\""),
        ("storage create a", "missing --size SIZE; usage"),
        ("storage create a --size", "missing SIZE; usage"),
        (
            "storage create a --size 1 --size 2",
            "--size is given twice",
        ),
        ("storage create a --big", "unknown option \"--big\""),
        ("reboot --force=no", "--force takes no value"),
        ("config rollbacks", "did you mean \"rollback\"?"),
        ("cluster drains 1", "did you mean \"drain\"?"),
        ("alerts rm service-down", "unexpected argument"),
        ("volume create a 1G", "--size SIZE"),
        ("vm create --memory 1G", "missing NAME"),
        ("service create web", "did you mean \"schedule run\"?"),
        ("backup target", "expected one of add, remove"),
    ] {
        assert_contains(&meaning(line), expected);
    }
}

#[test]
fn a_policy_binds_under_every_name_of_a_command() {
    for restriction in [
        "rule add at 1 deny operator * command:mem.leaks.reset",
        "rule add at 1 deny operator * command:mem*",
    ] {
        let mut world = World::with_command_line("shell=framed");
        world.exec_ok(0, &format!("security {restriction}"));
        for line in ["mem leaks reset", "mem leak reset"] {
            assert_contains(&world.exec(0, line).text, "permission denied");
        }
        world.exec_ok(
            0,
            "security rule add at 1 allow operator * command:mem.leaks.reset",
        );
        assert!(
            !world
                .exec(0, "mem leak reset")
                .text
                .contains("permission denied")
        );
    }
}
