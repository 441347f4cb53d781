//! Tests bitmaps, HyperLogLogs, geospatial indexes and `SORT`.

use super::Rig;
use crate::entry::EntryBuilder;
use crate::geohash::{GeoPoint, GeoShape};
use crate::resp::RespVersion;
use crate::sharding::{ShardOperation, ShardWork, SlotTransfer, TransactionId, block_of};
use crate::state::value::{StringValue, ValueVariant};
use rayos_base::prng::Prng;
use rayos_base::seeds::seeds;

#[test]
fn hyperloglogs_have_the_bytes_and_counts_that_redis_gives_them() {
    let (mut rig, client) = Rig::connected();
    for (added, count, length, start) in [
        (0..3, 3, 27, b"]f\x80V@\x8cH`"),
        (3..1000, 1001, 1923, b"\x0b\x88\x1f\x80\x17\x88,\x88"),
        (1000..20_000, 19_891, 12_304, b"\x81\x10\x10\x02\x00\x04@Q"),
    ] {
        for elements in Vec::from_iter(added.map(|it| it.to_string())).chunks(500) {
            rig.ask(client, &format!("PFADD h {}", elements.join(" ")));
        }
        assert_eq!(
            rig.ask(client, "PFADD h 1\r\nPFMERGE m h\r\nPFCOUNT m"),
            format!(":0 +OK :{count}")
        );
        let item = rig.state.database(0).unwrap().get(b"h", 0).unwrap();
        let bytes = StringValue::of(&item.value).unwrap().get();
        assert_eq!((bytes.len(), &bytes[16..24]), (length, &start[..]));
    }
}

#[test]
fn one_tile_covers_each_point_of_a_shape_for_any_seed() {
    for seed in seeds(0..500) {
        let mut prng = Prng::new(seed);
        let origin = prng.below(1 << 52);
        let bits = 52 - 2 * (seed % 26);
        let [east_m, north_m] = [(); 2].map(|()| prng.below(1 << (bits / 2 - 1)) as f64);
        let is_box = prng.one_in(2);
        let north_m = if is_box { north_m } else { east_m };
        let centre = GeoPoint::from_score(origin as f64);
        let shape = GeoShape {
            east_m,
            north_m,
            is_box,
        };
        let tiles = shape.tiles(centre);
        for score in (0..100).map(|_| origin ^ prng.below(1 << bits)) {
            if shape
                .distance_m(centre, GeoPoint::from_score(score as f64))
                .is_some()
            {
                assert_eq!(tiles.iter().filter(|it| it.contains(score)).count(), 1);
            }
        }
    }
}

#[test]
fn a_search_does_not_visit_distant_points() {
    let (mut rig, client) = Rig::connected();
    let work = [
        "0 0 a".into(),
        String::from_iter((1..100).map(|it| format!(" {} 1 {it}", it - 50))),
    ]
    .map(|points| {
        rig.ask(client, &format!("GEOADD g {points}"));
        let before = rig.clients.work;
        assert_eq!(rig.ask(client, "GEORADIUS_RO g 0 0 5 km"), "*1 $1 a");
        rig.clients.work - before
    });
    assert_eq!(work[0], work[1]);
}

#[test]
fn short_commands_cannot_take_unlimited_work_or_memory() {
    let (mut rig, client) = Rig::connected();
    rig.quota = 2 << 20;
    assert_eq!(
        rig.ask(client, "SETBIT k 8388607 1\r\nRPUSH l k k k k k"),
        ":0 :5"
    );
    for (line, error) in [
        ("SETBIT d 8388608 1", "-ERR string exceeds"),
        ("BITFIELD d SET u8 0 1 SET u8 #1000000 1", "-OOM"),
        ("BITOP NOT d k", "-OOM"),
        (&format!("BITOP OR d{}", " k".repeat(200)), "-ERR too much"),
        ("LCS k k", "-ERR too much"),
        ("SORT l ALPHA GET * STORE d", "-OOM"),
        ("SORT l ALPHA GET *", "-ERR the reply is too long"),
    ] {
        rig.expect_prefix(client, line, error);
        assert_eq!(rig.ask(client, "EXISTS d"), ":0");
    }
}

#[test]
fn sort_patterns_read_neither_locked_keys_nor_part_of_a_split_store() {
    let (mut rig, client) = Rig::connected();
    rig.ask(client, "RPUSH l 1");

    let mut builder = EntryBuilder::transaction(RespVersion::Resp2, 0, &[]);
    builder.push_args(&[b"DEL", b"w1"]);
    let id = TransactionId {
        node: 1,
        boot: 1,
        number: 1,
    };
    let work = ShardWork::from_entry(builder.as_bytes());
    let blocks = [block_of(b"w1")].into_iter().collect();

    for (operation, reply) in [
        (
            ShardOperation::Prepare {
                id,
                primary: 0,
                work,
                wants_items: false,
            },
            "-TRYAGAIN",
        ),
        (
            ShardOperation::Finish {
                id,
                is_committed: true,
            },
            "*1",
        ),
        (
            ShardOperation::Freeze(SlotTransfer {
                number: 1,
                from: 0,
                to: 1,
                blocks,
            }),
            "-ERR BY and GET",
        ),
    ] {
        rig.state
            .apply_operation(&operation.to_entry(), &mut rig.clients, false)
            .unwrap();
        rig.expect_prefix(client, "SORT l BY w*", reply);
        rig.expect_prefix(client, "SORT_RO l GET w*", reply);
        rig.expect_prefix(client, "SORT l BY nosort GET #", "*1");
    }
}
