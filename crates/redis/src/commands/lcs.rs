//! The longest common subsequence of two strings.

use crate::arguments::Arguments;
use crate::error::{RedisError, RedisResult};
use crate::number::integer;
use crate::resp::RespWriter;
use crate::state::ReadContext;
use crate::state::value::StringValue;
use alloc::{vec, vec::Vec};

/// The maximum product of the two lengths. The table takes a bit for each cell.
const CELLS_MAX: usize = 1 << 25;
const CELL_WORK: usize = 4;
const NOT_STRING: RedisError =
    RedisError::Other("ERR The specified keys must contain string values");

pub(super) fn lcs(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let string = |at| match from.get(args.at(at)) {
        Ok(string) => Ok(string.map_or(&[][..], StringValue::get)),
        Err(_) => Err(NOT_STRING),
    };
    let one = string(1)?;
    let other = string(2)?;

    let mut options = args.after(3);
    let mut wants_length = false;
    let mut wants_runs = false;
    let mut has_lengths = false;
    let mut run_min = 0;
    while let Some(option) = options.next() {
        match &*option.to_ascii_lowercase() {
            b"len" => wants_length = true,
            b"idx" => wants_runs = true,
            b"withmatchlen" => has_lengths = true,
            b"minmatchlen" => run_min = integer(options.next().ok_or(RedisError::Syntax)?)?,
            _ => return Err(RedisError::Syntax),
        }
    }

    if wants_length && wants_runs {
        return Err(RedisError::Other(
            "ERR If you want both the length and indexes, please just use IDX.",
        ));
    }
    if one.len() * other.len() > CELLS_MAX {
        return Err(RedisError::TooMuchWork);
    }

    from.budget
        .charge(CELL_WORK * (one.len() + 1) * (other.len() + 1))?;
    let pairs = common_indexes(one, other);

    if wants_runs {
        let runs = pairs.chunk_by(|later, earlier| *later == earlier.map(|it| it + 1));
        let runs: Vec<_> = runs.filter(|run| run.len() as i64 >= run_min).collect();
        reply.begin_map(2);
        reply.bulk(b"matches");
        reply.begin_array(runs.len());
        for run in runs {
            reply.begin_array(2 + usize::from(has_lengths));
            for last in run[0] {
                reply.begin_array(2);
                reply.unsigned_integer(last + 1 - run.len());
                reply.unsigned_integer(last);
            }
            if has_lengths {
                reply.unsigned_integer(run.len());
            }
        }
        reply.bulk(b"len");
    }
    if wants_length || wants_runs {
        reply.unsigned_integer(pairs.len());
    } else {
        reply.bulk(&Vec::from_iter(pairs.iter().rev().map(|it| one[it[0]])));
    }
    Ok(())
}

/// Where each byte of the subsequence is in the two strings, from the last to the first.
fn common_indexes(one: &[u8], other: &[u8]) -> Vec<[usize; 2]> {
    // A cell's bit is set if dropping the last byte of `one` leaves a longer subsequence than dropping that of `other`.
    let mut table = vec![0_u8; (one.len() * other.len()).div_ceil(8)];
    let mut lengths = vec![0_u16; other.len()];
    let mut cell = 0;
    for byte in one {
        let mut left = 0;
        let mut diagonal = 0;
        for (above, other) in lengths.iter_mut().zip(other) {
            table[cell / 8] |= u8::from(*above > left) << (cell % 8);
            left = left.max(*above).max(diagonal + u16::from(byte == other));
            diagonal = core::mem::replace(above, left);
            cell += 1;
        }
    }

    let mut pairs = Vec::new();
    let mut rows = one.len();
    let mut columns = other.len();
    while let (Some(row), Some(column)) = (rows.checked_sub(1), columns.checked_sub(1)) {
        let cell = row * other.len() + column;
        if one[row] == other[column] {
            pairs.push([row, column]);
            rows = row;
            columns = column;
        } else if table[cell / 8] >> (cell % 8) & 1 == 1 {
            rows = row;
        } else {
            columns = column;
        }
    }
    pairs
}
