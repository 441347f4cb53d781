//! Tests the isolation and the reserved space of the system keyspace.

use rayos_redis::clients::RedisClients;
use rayos_redis::entry::{EntryBuilder, EntryError, FIRST_SYSTEM_CLIENT};
use rayos_redis::resp::RespVersion;
use rayos_redis::state::system::{
    FieldChange, SystemError, SystemRequest, SystemResult, TableUpdate,
};
use rayos_redis::state::{EntryOutcome, SnapshotLoader, StoreState};

use crate::cluster::stamp_quota;

const QUOTA: u64 = 400_000;

fn apply(state: &mut StoreState, entry: &[u8]) -> EntryOutcome {
    let mut entry = entry.to_vec();
    stamp_quota(&mut entry, QUOTA);
    state
        .apply(&entry, &mut RedisClients::default(), None)
        .unwrap()
}

fn command(line: &str) -> EntryBuilder {
    let mut builder = EntryBuilder::new(RespVersion::Resp2, 0);
    builder.push_args(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    builder
}

fn update_entry(update: TableUpdate) -> EntryBuilder {
    EntryBuilder::system(&SystemRequest::TableUpdate {
        update,
        reserve: QUOTA / 4,
    })
}

fn update(state: &mut StoreState, update: TableUpdate) -> SystemResult {
    apply(state, update_entry(update).as_bytes())
        .system
        .unwrap()
}

fn snapshot(state: &mut StoreState) -> Vec<u8> {
    state.begin_snapshot();
    std::iter::from_fn(|| state.next_snapshot_chunk(100))
        .flatten()
        .collect()
}

fn reload(state: &mut StoreState) -> StoreState {
    let mut restore = SnapshotLoader::default();
    restore.push(&snapshot(state)).unwrap();
    restore.finish().unwrap()
}

fn tables(state: &StoreState) -> String {
    let mut names: Vec<_> = state.table_names().collect();
    names.sort_unstable();
    names.join(" ")
}

#[test]
fn an_entry_of_another_version_changes_nothing() {
    let mut state = StoreState::default();
    let before = snapshot(&mut state);
    for version in [4, 8] {
        let mut entry = command("SET a 1").as_bytes().to_vec();
        stamp_quota(&mut entry, QUOTA);
        entry[0] = version;
        let result = state.apply(&entry, &mut RedisClients::default(), None);
        assert_eq!(result, Err(EntryError::Version(version)));
    }
    assert_eq!(snapshot(&mut state), before);
}

#[test]
fn a_restore_does_not_reach_the_tables() {
    let mut source = StoreState::default();
    update(&mut source, TableUpdate::new("forged").put("a", "b")).unwrap();
    let _ = apply(&mut source, command("SET a 1").as_bytes());
    let backup = snapshot(&mut source);
    let mut upload = EntryBuilder::new(RespVersion::Resp2, 0);
    upload.push_args(&[b"RAYOS.RESTORE", b"7", b"0", &backup]);
    let last = command(&format!("RAYOS.RESTORE 7 {}", backup.len()));
    let mut state = StoreState::default();
    update(&mut state, TableUpdate::new("own").put("a", "b")).unwrap();
    let _ = apply(&mut state, upload.as_bytes());
    let _ = apply(&mut state, last.as_bytes());
    assert_eq!((state.key_count(), tables(&state).as_str()), (1, "own"));
}

#[test]
fn objects_get_half_of_the_reserve_and_the_control_plane_the_rest() {
    let mut state = StoreState::default();
    let push = command(&format!("RPUSH list{}", " x".repeat(500)));
    while apply(&mut state, push.as_bytes()).refused == 0 {}
    for table in [
        TableUpdate::new("objects").for_client(),
        TableUpdate::new("plans"),
    ] {
        let put = |field: usize| table.clone().put(&field.to_string(), [0; 900]);
        let stored =
            (0..100).position(|field| update(&mut state, put(field)) == Err(SystemError::Full));
        assert!(matches!(stored, Some(45..=70)), "{stored:?}");
    }
    let delete = TableUpdate::new("objects").for_client().delete("0");
    assert_eq!(update(&mut state, delete), Ok(true));
}

#[test]
fn long_commands_do_not_displace_a_long_update() {
    let mut state = StoreState::default();
    let mut plan = update_entry(TableUpdate::new("plans").put("1", vec![0; 100_000]));
    let mut set = command(&format!("SET a {}", "x".repeat(100_000)));
    let _ = apply(&mut state, plan.next_part((1, FIRST_SYSTEM_CLIENT)));
    let _ = apply(&mut state, set.next_part((1, 1)));
    assert!(plan.advance_part());
    let last = apply(&mut state, plan.next_part((1, FIRST_SYSTEM_CLIENT)));
    assert_eq!(last.system, Some(Ok(true)));
}

#[test]
fn a_table_is_ordered_after_an_update_and_a_snapshot() {
    let mut state = StoreState::default();
    let table = "diststore";
    let fields = ('a'..='z').rev().map(String::from);
    let all = fields.fold(TableUpdate::new(table), |all, it| all.put(&it, "1"));
    update(&mut state, all).unwrap();
    for state in [&reload(&mut state), &state] {
        let rest = state.table(table).unwrap().1.iter_from_name(b"ww");
        assert_eq!(Vec::from_iter(rest.map(|it| it.0)), [b"x", b"y", b"z"]);
    }
}

#[test]
fn changes_of_a_table_are_reported_with_the_old_values_or_as_unknown() {
    let mut state = StoreState::default();
    let table = || TableUpdate::new("t");
    update(&mut state, table().put("a", "1")).unwrap();
    assert_eq!(state.take_table_changes("t"), None);
    update(&mut state, table().put("a", "2").put("b", "2")).unwrap();
    update(&mut state, table().delete("a")).unwrap();
    update(&mut state, TableUpdate::new("other").put("c", "3")).unwrap();
    let bytes = |text: &str| Box::from(text.as_bytes());
    let change = |field, old: Option<&str>, new: Option<&str>| FieldChange {
        field: bytes(field),
        old: old.map(bytes),
        new: new.map(bytes),
    };
    let expected = [
        vec![
            change("a", Some("1"), Some("2")),
            change("b", None, Some("2")),
        ],
        vec![change("a", Some("2"), None)],
    ];
    assert_eq!(state.take_table_changes("t"), Some(expected.into()));
    assert_eq!(reload(&mut state).take_table_changes("t"), None);
    for _ in 0..5000 {
        update(&mut state, table().delete(&"a".repeat(1000))).unwrap();
    }
    assert_eq!(state.take_table_changes("t"), None);
}
