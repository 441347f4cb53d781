//! Geospatial indexes: sorted sets whose scores are geohashes.

use super::{KEY, KeySpec, RedisCommand, TWO_KEYS, grow, is, key_and_target, read, since, sorted};
use crate::arguments::{Arguments, push_arg};
use crate::entry::{TREE_WORK, VISIT_WORK, WorkBudget};
use crate::error::{RedisError, RedisResult};
use crate::geohash::{GeoPoint, GeoShape};
use crate::notify::EventClass;
use crate::number::{float, integer};
use crate::resp::RespWriter;
use crate::state::sorted::SortedSet;
use crate::state::value::ValueVariant;
use crate::state::{ReadContext, WriteContext};
use SearchSyntax::{Radius, RadiusByMember, Search, SearchStore};
use alloc::string::ToString;
use alloc::vec::Vec;

pub(crate) const COMMANDS: &[RedisCommand] = &since(
    6,
    [
        grow("geoadd", -5, KEY, add).moves(),
        read("geopos", -2, KEY, |from, args, reply| {
            each_point(from, args, reply, |point, reply| match point {
                Some(point) => reply_point(point, reply),
                None => reply.null_array(),
            })
        }),
        read("geohash", -2, KEY, |from, args, reply| {
            each_point(from, args, reply, |point, reply| match point {
                Some(point) => reply.bulk(&point.base32()),
                None => reply.null(),
            })
        }),
        read("geodist", -4, KEY, distance),
        read("geosearch", -7, KEY, with!(search, Search))
            .note("unsorted results may come in another order"),
        grow("geosearchstore", -8, TWO_KEYS, with!(store, SearchStore)),
        grow("georadius", -6, RADIUS_KEYS, with!(store, Radius)),
        read("georadius_ro", -6, KEY, with!(search, Radius)),
        grow(
            "georadiusbymember",
            -5,
            MEMBER_KEYS,
            with!(store, RadiusByMember),
        ),
        read(
            "georadiusbymember_ro",
            -5,
            KEY,
            with!(search, RadiusByMember),
        ),
    ],
);

const RADIUS_KEYS: KeySpec = KeySpec::Parsed(|args| key_and_target(target(args, Radius)));
const MEMBER_KEYS: KeySpec = KeySpec::Parsed(|args| key_and_target(target(args, RadiusByMember)));

/// The work of converting between a point and its score. The kernel computes floats in software.
const POINT_WORK: usize = 512;
/// The work of a distance: five trigonometric functions and a square root.
const DISTANCE_WORK: usize = 2048;

fn parse_point([longitude, latitude]: [&[u8]; 2]) -> RedisResult<GeoPoint> {
    let longitude = float(longitude)?;
    let latitude = float(latitude)?;
    let point = GeoPoint {
        longitude,
        latitude,
    };
    point.is_valid().then_some(point).ok_or_else(|| {
        RedisError::format(format_args!(
            "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
        ))
    })
}

/// Returns the length of a unit in metres.
fn parse_unit(arg: &[u8]) -> RedisResult<f64> {
    let mut units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)].into_iter();
    let unit = units.find_map(|(name, metres)| is(arg, name).then_some(metres));
    unit.ok_or(RedisError::Other(
        "ERR unsupported unit provided. please use M, KM, FT, MI",
    ))
}

fn point_of(index: Option<&SortedSet>, member: &[u8]) -> Option<GeoPoint> {
    index?.score(member).map(GeoPoint::from_score)
}

fn reply_point(point: GeoPoint, reply: &mut RespWriter) {
    reply.begin_array(2);
    reply.double(point.longitude);
    reply.double(point.latitude);
}

/// Runs `GEOADD` as a `ZADD`.
fn add(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let options = || {
        args.after(2)
            .take_while(|it| is(it, "nx") || is(it, "xx") || is(it, "ch"))
    };
    let has = |option| options().any(|it| is(it, option));
    let start = 2 + options().count();
    let mut rest = args.after(start);
    if !rest.len().is_multiple_of(3) || has("nx") && has("xx") {
        return Err(RedisError::Syntax);
    }
    let points = rest.len() / 3;
    let mut encoded = Vec::new();
    to.budget.charge(POINT_WORK * points)?;
    args.first(start).for_each(|it| push_arg(&mut encoded, it));
    while let Ok([longitude, latitude, member]) = rest.operands() {
        let score = parse_point([longitude, latitude])?.score();
        push_arg(&mut encoded, score.to_string().as_bytes());
        push_arg(&mut encoded, member);
    }
    sorted::add(to, Arguments::new(start + 2 * points, &encoded), reply)
}

fn each_point(
    from: &ReadContext,
    args: Arguments,
    reply: &mut RespWriter,
    write: fn(Option<GeoPoint>, &mut RespWriter),
) -> RedisResult {
    let index = from.get(args.at(1))?;
    let members = args.after(2);
    from.budget.charge(2 * POINT_WORK * members.len())?;
    reply.begin_array(members.len());
    members.for_each(|member| write(point_of(index, member), reply));
    Ok(())
}

fn distance(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let unit_m = match args.len() {
        4 => 1.0,
        5 => parse_unit(args.at(4))?,
        _ => return Err(RedisError::Syntax),
    };
    let index = from.get(args.at(1))?;
    from.budget.charge(2 * POINT_WORK + DISTANCE_WORK)?;
    match point_of(index, args.at(2)).zip(point_of(index, args.at(3))) {
        Some((one, other)) => {
            reply.bulk_text(&format_args!("{:.4}", one.distance_m(other) / unit_m))
        }
        None => reply.null(),
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SearchSyntax {
    Radius,
    RadiusByMember,
    Search,
    SearchStore,
}

#[derive(Default)]
struct GeoQuery<'a> {
    index: Option<&'a SortedSet>,
    centre: Option<GeoPoint>,
    shape: Option<GeoShape>,
    unit_m: f64,
    is_descending: Option<bool>,
    count: Option<usize>,
    /// `ANY`: stop at `count` matches, even if there are nearer ones.
    takes_any: bool,
    has_distance: bool,
    has_hash: bool,
    has_point: bool,
    /// Which argument is the key for the result.
    target: Option<usize>,
    stores_distance: bool,
}

/// A member, its score, and its distance in the query's unit.
type GeoMatch<'a> = (&'a [u8], f64, f64);

impl<'a> GeoQuery<'a> {
    fn parse(
        args: Arguments,
        syntax: SearchSyntax,
        index: Option<&'a SortedSet>,
    ) -> RedisResult<Self> {
        let mut query = Self {
            index,
            ..Self::default()
        };

        let mut rest = args.after(2);
        match syntax {
            Radius => query.centre = Some(parse_point(rest.operands()?)?),
            RadiusByMember => query.set_member(rest.operands()?)?,
            Search => {}
            SearchStore => {
                query.target = Some(1);
                rest = args.after(3);
            }
        }
        let is_radius = matches!(syntax, Radius | RadiusByMember);
        if is_radius {
            query.set_radius(rest.operands()?)?;
        }

        while let Some(option) = rest.next() {
            match &*option.to_ascii_lowercase() {
                b"fromlonlat" if query.centre.is_none() => {
                    query.centre = Some(parse_point(rest.operands()?)?)
                }
                b"frommember" if query.centre.is_none() => query.set_member(rest.operands()?)?,
                b"byradius" if query.shape.is_none() => query.set_radius(rest.operands()?)?,
                b"bybox" if query.shape.is_none() => query.set_box(rest.operands()?)?,
                b"withdist" => query.has_distance = true,
                b"withhash" => query.has_hash = true,
                b"withcoord" => query.has_point = true,
                b"asc" | b"desc" => query.is_descending = Some(is(option, "desc")),
                b"any" => query.takes_any = true,
                b"count" => match integer(rest.next().ok_or(RedisError::Syntax)?)? {
                    count @ 1.. => query.count = Some(count as usize),
                    _ => return Err(RedisError::Other("ERR COUNT must be > 0")),
                },
                b"storedist" if syntax == SearchStore => query.stores_distance = true,
                b"store" | b"storedist" if is_radius => {
                    query.target = Some(args.len() - rest.len());
                    query.stores_distance = is(option, "storedist");
                    rest.next().ok_or(RedisError::Syntax)?;
                }
                _ => return Err(RedisError::Syntax),
            }
        }

        query.check(args.at(0), is_radius).map(|()| query)
    }

    fn check(&self, command: &[u8], is_radius: bool) -> RedisResult {
        let missing = |options| {
            let command = command.escape_ascii();
            RedisError::format(format_args!(
                "ERR exactly one of {options} can be specified for {command}"
            ))
        };
        if self.target.is_some() && self.details() > 0 {
            let what = if is_radius {
                "STORE option in GEORADIUS"
            } else {
                "GEOSEARCHSTORE"
            };
            return Err(RedisError::format(format_args!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        self.centre
            .ok_or_else(|| missing("FROMMEMBER or FROMLONLAT"))?;
        self.shape.ok_or_else(|| missing("BYRADIUS and BYBOX"))?;
        if self.takes_any && self.count.is_none() {
            Err(RedisError::Other(
                "ERR the ANY argument requires COUNT argument",
            ))
        } else {
            Ok(())
        }
    }

    fn set_member(&mut self, [member]: [&[u8]; 1]) -> RedisResult {
        let point = point_of(self.index, member);
        if point.is_none() && self.index.is_some() {
            return Err(RedisError::Other(
                "ERR could not decode requested zset member",
            ));
        }
        self.centre = Some(point.unwrap_or_default());
        Ok(())
    }

    fn set_radius(&mut self, [radius, unit]: [&[u8]; 2]) -> RedisResult {
        let radius = float(radius).or(Err(RedisError::Other("ERR need numeric radius")))?;
        if radius < 0.0 {
            return Err(RedisError::Other("ERR radius cannot be negative"));
        }
        self.set_shape(radius, radius, unit, false)
    }

    fn set_box(&mut self, [width, height, unit]: [&[u8]; 3]) -> RedisResult {
        let width = float(width).or(Err(RedisError::Other("ERR need numeric width")))?;
        let height = float(height).or(Err(RedisError::Other("ERR need numeric height")))?;
        if width < 0.0 || height < 0.0 {
            return Err(RedisError::Other("ERR height or width cannot be negative"));
        }
        self.set_shape(width / 2.0, height / 2.0, unit, true)
    }

    fn set_shape(&mut self, east: f64, north: f64, unit: &[u8], is_box: bool) -> RedisResult {
        self.unit_m = parse_unit(unit)?;
        self.shape = Some(GeoShape {
            east_m: east * self.unit_m,
            north_m: north * self.unit_m,
            is_box,
        });
        Ok(())
    }

    fn details(&self) -> usize {
        usize::from(self.has_distance) + usize::from(self.has_hash) + usize::from(self.has_point)
    }

    fn run(&self, budget: &WorkBudget) -> RedisResult<Vec<GeoMatch<'a>>> {
        let (Some(index), Some(centre), Some(shape)) = (self.index, self.centre, self.shape) else {
            return Ok(Vec::new());
        };
        budget.charge(2 * DISTANCE_WORK)?;

        let mut matches = Vec::new();
        let count = self.count.unwrap_or(usize::MAX);
        let rank = |bound: u64| index.count_while(|score, _| score < bound as f64);
        'tiles: for tile in shape.tiles(centre) {
            for (member, score) in index.range(rank(tile.first)..rank(tile.last + 1)) {
                budget.charge(2 * VISIT_WORK)?;
                if !tile.contains(score as u64) {
                    continue;
                }
                budget.charge(POINT_WORK + DISTANCE_WORK * (1 + usize::from(shape.is_box)))?;
                let distance_m = shape.distance_m(centre, GeoPoint::from_score(score));
                matches.extend(distance_m.map(|it| (member, score, it / self.unit_m)));
                if self.takes_any && matches.len() == count {
                    break 'tiles;
                }
            }
        }

        let wants_nearest = self.count.is_some() && !self.takes_any;
        match self.is_descending {
            Some(true) => matches.sort_by(|one, other| other.2.total_cmp(&one.2)),
            None if !wants_nearest => {}
            _ => matches.sort_by(|one, other| one.2.total_cmp(&other.2)),
        }
        matches.truncate(count);
        Ok(matches)
    }
}

fn target(args: Arguments, syntax: SearchSyntax) -> Option<usize> {
    GeoQuery::parse(args, syntax, None).ok()?.target
}

fn search(
    from: &ReadContext,
    args: Arguments,
    reply: &mut RespWriter,
    syntax: SearchSyntax,
) -> RedisResult {
    let query = GeoQuery::parse(args, syntax, from.get(args.at(1))?)?;
    if query.target.is_some() {
        return Err(RedisError::Syntax);
    }

    let matches = query.run(from.budget)?;
    from.budget
        .charge(POINT_WORK * query.details() * matches.len())?;

    reply.begin_array(matches.len());
    for (member, score, distance) in matches {
        if query.details() > 0 {
            reply.begin_array(1 + query.details());
        }
        reply.bulk(member);
        if query.has_distance {
            reply.bulk_text(&format_args!("{distance:.4}"));
        }
        if query.has_hash {
            reply.integer(score as i64);
        }
        if query.has_point {
            reply_point(GeoPoint::from_score(score), reply);
        }
    }
    Ok(())
}

fn store(
    to: &mut WriteContext,
    args: Arguments,
    reply: &mut RespWriter,
    syntax: SearchSyntax,
) -> RedisResult {
    let (source, event) = match syntax {
        SearchStore => (args.at(2), "geosearchstore"),
        _ => (args.at(1), "georadiusstore"),
    };
    let query = GeoQuery::parse(args, syntax, to.get(source)?)?;
    let Some(target) = query.target else {
        return search(&to.as_read(), args, reply, syntax);
    };

    let matches = query.run(to.budget)?;
    let bytes = matches.iter().map(|it| SortedSet::weight_of(it.0)).sum();
    to.check_quota(bytes)?;
    to.budget.charge(TREE_WORK * bytes)?;

    let mut result = SortedSet::default();
    let length = matches.len();
    let mut editor = result.edit(length, to.budget)?;
    for (member, score, distance) in matches {
        let distance = query.stores_distance.then_some(distance);
        editor.set(member, distance.or(Some(score)));
    }
    drop(editor);

    let key = args.at(target);
    let value = result.into_value();
    to.store(key, value, EventClass::Sorted, event);
    reply.unsigned_integer(length);
    Ok(())
}
