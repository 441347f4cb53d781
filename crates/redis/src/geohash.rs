//! Geohashes: points as scores, and the scores that cover an area.
//!
//! A score interleaves the bits of a column (longitude, odd bits) and a row (latitude, even bits) of a grid.

use alloc::vec::Vec;
use core::f64::consts::PI;
use libm::{asin, cos, sin, sqrt};
use rayos_base::sort::IndirectSort;

const AXIS_BITS: u32 = 26;
const LAST_CELL: i64 = (1 << AXIS_BITS) - 1;
const CELLS: f64 = (1 << AXIS_BITS) as f64;
const ROW_MASK: u64 = 0x5555_5555_5555_5555;
const LONGITUDE_MAX: f64 = 180.0;
/// The edge of the Web Mercator projection.
const LATITUDE_MAX: f64 = 85.051_128_78;
/// The value that Redis uses.
const EARTH_RADIUS_M: f64 = 6_372_797.560_856;

#[derive(Clone, Copy, Default)]
pub(crate) struct GeoPoint {
    pub longitude: f64,
    pub latitude: f64,
}

/// The column or row of a coordinate on an axis from `-max` to `max`.
fn cell(degrees: f64, max: f64) -> i64 {
    (((degrees + max) / (2.0 * max) * CELLS) as i64).clamp(0, LAST_CELL)
}

fn interleave(column: i64, row: i64) -> u64 {
    let spread = |cell: i64| (0..AXIS_BITS).fold(0, |all, bit| all | (cell & 1 << bit) << bit);
    (spread(column) << 1 | spread(row)) as u64
}

impl GeoPoint {
    pub(crate) fn is_valid(self) -> bool {
        self.longitude.abs() <= LONGITUDE_MAX && self.latitude.abs() <= LATITUDE_MAX
    }

    /// The centre of a score's cell.
    pub(crate) fn from_score(score: f64) -> Self {
        let centre = |bits: u64, max: f64| {
            let cell = (0..32).fold(0, |all, bit| all | bits >> bit & 1 << bit);
            let edge = |cell: u64| cell as f64 / CELLS * (2.0 * max) - max;
            max.min((edge(cell) + edge(cell + 1)) / 2.0)
        };
        Self {
            longitude: centre(score as u64 >> 1, LONGITUDE_MAX),
            latitude: centre(score as u64, LATITUDE_MAX),
        }
    }

    pub(crate) fn score(self) -> u64 {
        self.hash(LATITUDE_MAX)
    }

    fn hash(self, latitude_max: f64) -> u64 {
        interleave(
            cell(self.longitude, LONGITUDE_MAX),
            cell(self.latitude, latitude_max),
        )
    }

    /// The standard geohash, whose grid reaches the poles. As in Redis, the last digit is 0.
    pub(crate) fn base32(self) -> [u8; 11] {
        let bits = (self.hash(90.0) >> 2 << 5) as usize;
        core::array::from_fn(|at| b"0123456789bcdefghjkmnpqrstuvwxyz"[bits >> (50 - 5 * at) & 31])
    }

    /// The haversine formula.
    pub(crate) fn distance_m(self, other: Self) -> f64 {
        let from = self.latitude.to_radians();
        let to = other.latitude.to_radians();
        let north = sin((to - from) / 2.0);
        let east = sin((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0);
        let haversine = north * north + cos(from) * cos(to) * east * east;
        2.0 * EARTH_RADIUS_M * asin(sqrt(haversine.min(1.0)))
    }
}

/// A circle or a box, given by how far it reaches from its centre.
#[derive(Clone, Copy)]
pub(crate) struct GeoShape {
    pub east_m: f64,
    pub north_m: f64,
    pub is_box: bool,
}

/// A rectangle of the grid, given by the scores of two corners. All its scores lie between these, among others.
pub(crate) struct GeoTile {
    pub first: u64,
    pub last: u64,
}

impl GeoTile {
    pub(crate) fn contains(&self, score: u64) -> bool {
        let is_within =
            |mask: u64| (self.first & mask..=self.last & mask).contains(&(score & mask));
        is_within(ROW_MASK) && is_within(!ROW_MASK)
    }
}

impl GeoShape {
    /// The distance of `point` from `centre`, if it is inside the shape.
    pub(crate) fn distance_m(self, centre: GeoPoint, point: GeoPoint) -> Option<f64> {
        if !self.is_box {
            return Some(centre.distance_m(point)).filter(|it| *it <= self.east_m);
        }
        let latitude = point.latitude;
        let north_m = EARTH_RADIUS_M * (latitude - centre.latitude).abs().to_radians();
        let east_m = point.distance_m(GeoPoint { latitude, ..centre });
        (north_m <= self.north_m && east_m <= self.east_m).then(|| centre.distance_m(point))
    }

    /// At most six disjoint tiles that cover the shape, beginning with that of the centre.
    pub(crate) fn tiles(self, centre: GeoPoint) -> Vec<GeoTile> {
        let north = (self.north_m / EARTH_RADIUS_M).to_degrees();
        let rows = [-north, north].map(|it| cell(centre.latitude + it, LATITUDE_MAX));
        // The shape spans the most longitude where it is nearest to a pole.
        let latitude = LATITUDE_MAX.min(centre.latitude.abs() + north).to_radians();
        let sine = sin(PI.min(self.east_m / EARTH_RADIUS_M) / 2.0) / cos(latitude);
        let east = (asin(sine.min(1.0)) / PI * CELLS) as i64 + 1;
        // Columns outside the grid wrap around.
        let columns = match cell(centre.longitude, LONGITUDE_MAX) {
            column if 2 * east < LAST_CELL => [column - east, column + east],
            _ => [0, LAST_CELL],
        };
        // The scores of an aligned square are contiguous, so cut at the edges of squares about as large as the shape.
        let extent = (columns[1] - columns[0]).max(rows[1] - rows[0]);
        let bits = (extent.ilog2() + 1).min(AXIS_BITS - 1);
        let cut = |[first, last]: [i64; 2]| {
            (first >> bits..=last >> bits)
                .map(move |it| (first.max(it << bits), last.min(((it + 1) << bits) - 1)))
        };
        let mut tiles = Vec::new();
        for (west, east) in cut(columns) {
            tiles.extend(cut(rows).map(|(south, north)| GeoTile {
                first: interleave(west, south),
                last: interleave(east, north),
            }));
        }
        let centre = centre.score();
        tiles.sort_indirect_by_key(|tile| !tile.contains(centre));
        tiles
    }
}
