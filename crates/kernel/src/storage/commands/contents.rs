//! `storage read`, `storage put` and the others on what volumes hold.

use super::disk::too_long;
use super::volumes::{VOLUME, ask, bytes, name, not_a_size};
use crate::subsystem::*;
use rayos_base::limits::VOLUME_KEY_MAX;
use rayos_base::report::Report;
use rayos_volumes::{BLOCK_BYTES, Key, VolumeError, Wish};

const COUNT: Word = Word::Number {
    least: 1,
    most: BLOCK_BYTES as u64,
};
const OFFSET: Argument = required("OFFSET", Word::Text);
const KEY: Argument = required("KEY", Word::Text);

pub const ROWS: Rows = &[more(
    "storage",
    actions! {
        "read" [VOLUME, OFFSET, optional("COUNT", COUNT)]
            "show bytes of a block volume, up to the end of a block", DISK_READ, change(read);
        "write" [VOLUME, OFFSET, required("TEXT", Word::Text)] "write text to a block volume",
            DISK_WRITE, change(write);
        "put" [VOLUME, KEY, required("TEXT", Word::Text)] "store text under a key",
            DISK_WRITE, change(put);
        "get" [VOLUME, KEY] "show the value of a key", DISK_READ, change(get);
        "list" [VOLUME, optional("PREFIX", Word::Text)] "list keys", DISK_READ, change(list);
        "remove" [VOLUME, KEY] "delete a key", DISK_WRITE, change(remove);
    },
)];

fn read(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let offset = offset(call)?;
    let left = BLOCK_BYTES - (offset % BLOCK_BYTES as u64) as usize;
    let count = call.number(2).unwrap_or(256) as usize;
    ask(Wish::Read {
        volume: name(call, 0)?,
        offset,
        bytes: count.min(left),
    })
}

fn write(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let offset = offset(call)?;
    let text = call.text(2).unwrap_or_default();
    let most = BLOCK_BYTES - (offset % BLOCK_BYTES as u64) as usize;
    if text.len() > most {
        let bytes = text.len();
        return Err(too_long(bytes, most));
    }
    ask(Wish::Write {
        volume: name(call, 0)?,
        offset,
        text: text.into(),
    })
}

fn put(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    ask(Wish::Put {
        volume: name(call, 0)?,
        key: key(call)?,
        text: call.text(2).unwrap_or_default().into(),
    })
}

fn get(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    ask(Wish::Get {
        volume: name(call, 0)?,
        key: key(call)?,
    })
}

fn list(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    ask(Wish::List {
        volume: name(call, 0)?,
        prefix: key(call)?,
    })
}

fn remove(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    ask(Wish::Remove {
        volume: name(call, 0)?,
        key: key(call)?,
    })
}

fn key(call: &Call<'_>) -> Result<Key, Failure> {
    let word = call.text(1).unwrap_or_default();
    match word.len() <= VOLUME_KEY_MAX {
        true => Ok(Key::cut_from(word)),
        false => Err(VolumeError::BadKey.into()),
    }
}

fn offset(call: &Call<'_>) -> Result<u64, Failure> {
    let word = call.text(1).unwrap_or_default();
    bytes(word).ok_or_else(|| not_a_size(word))
}
