//! The `struct` library: packs values as C structures on x86-64.

use alloc::{boxed::Box, vec::Vec};

use super::format::{take_decimal, to_unsigned};
use crate::{Args, Field, LUA_RESULTS_MAX, Library, Lua, Result, Value};

pub(super) static LIBRARY: Library = Library(&[
    Field::future("pack", |lua, args| Box::pin(pack(lua, args))),
    Field::future("size", |lua, args| Box::pin(size(lua, args))),
    Field::future("unpack", |lua, args| Box::pin(unpack(lua, args))),
]);

const INTEGER_SIZE_MAX: usize = 32;

struct Format<'a> {
    rest: &'a [u8],
    big_endian: bool,
    alignment: usize,
}

struct Item {
    option: u8,
    /// 0 if it depends on the value.
    size: usize,
    padding: usize,
}

impl<'a> Format<'a> {
    fn new(rest: &'a [u8]) -> Self {
        Self {
            rest,
            big_endian: false,
            alignment: 1,
        }
    }

    fn number(&mut self, lua: &mut Lua, default: usize) -> Result<usize> {
        match take_decimal(&mut self.rest, 18).unwrap_or(default) {
            number if number > i32::MAX as usize => Err(lua.error("integral size overflow")),
            number => Ok(number),
        }
    }

    /// The next item, which follows `offset` bytes.
    async fn next(&mut self, lua: &mut Lua, args: Args, offset: usize) -> Result<Option<Item>> {
        while let Some(option @ 1..) = self.rest.split_off_first().copied() {
            lua.work(8).await?;
            let size = match option {
                b's' => 0,
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'f' => 4,
                b'l' | b'L' | b'T' | b'd' => 8,
                b'i' | b'I' => self.number(lua, 4)?,
                b'c' => self.number(lua, 1)?,
                _ => {
                    self.configure(lua, args, option.into())?;
                    continue;
                }
            };
            if option != b'c' && size > INTEGER_SIZE_MAX {
                return Err(lua.error(format_args!(
                    "integral size {size} is larger than limit of {INTEGER_SIZE_MAX}"
                )));
            }

            let unit = if option == b'c' {
                1
            } else {
                size.clamp(1, self.alignment)
            };
            let padding = (unit - (offset & (unit - 1))) & (unit - 1);
            return Ok(Some(Item {
                option,
                size,
                padding,
            }));
        }
        Ok(None)
    }

    fn configure(&mut self, lua: &mut Lua, args: Args, option: char) -> Result<()> {
        match option {
            ' ' => {}
            '<' | '>' => self.big_endian = option == '>',
            '!' => match self.number(lua, 8)? {
                size if size.is_power_of_two() => self.alignment = size,
                size => return Err(lua.error(format_args!("alignment {size} is not a power of 2"))),
            },
            _ => {
                return Err(lua.arg_error(
                    args,
                    1,
                    format_args!("invalid format option '{option}'"),
                ));
            }
        }
        Ok(())
    }

    fn decode_number(&self, option: u8, bytes: &[u8]) -> Value {
        let append = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        let bits = if self.big_endian {
            bytes.iter().fold(0, append)
        } else {
            bytes.iter().rfold(0, append)
        };
        let unused = 64 - 8 * bytes.len().clamp(1, 8);
        match option {
            b'f' => f64::from(f32::from_bits(bits as u32)).into(),
            b'd' => f64::from_bits(bits).into(),
            b'A'..=b'Z' => (bits as f64).into(),
            _ => ((bits << unused) as i64 >> unused).into(),
        }
    }
}

async fn pack(lua: &mut Lua, args: Args) -> Result<usize> {
    let text = lua.check_bytes(args, 1)?;
    let mut format = Format::new(&text);
    let mut out = Vec::new();
    let mut n = 1;

    while let Some(item) = format.next(lua, args, out.len()).await? {
        let mut bytes = [0; INTEGER_SIZE_MAX];
        lua.write(&mut out, &bytes[..item.padding])?;
        n += usize::from(item.option != b'x');
        let bits = match item.option {
            b'c' | b's' => {
                let text = lua.check_bytes(args, n)?;
                let size = if item.size == 0 {
                    text.len()
                } else {
                    item.size
                };
                let text = text
                    .get(..size)
                    .ok_or_else(|| lua.arg_error(args, n + 1, "string too short"))?;
                lua.write(&mut out, text)?;
                if item.option == b's' {
                    lua.write(&mut out, b"\0")?;
                }
                continue;
            }
            b'x' => 0,
            b'f' => (lua.check_number(args, n)? as f32).to_bits().into(),
            b'd' => lua.check_number(args, n)?.to_bits(),
            _ => to_unsigned(lua.check_number(args, n)?),
        };

        bytes[..8].copy_from_slice(&bits.to_le_bytes());
        if format.big_endian {
            bytes[..item.size].reverse();
        }
        lua.write(&mut out, &bytes[..item.size])?;
    }
    lua.ret_bytes(&out)
}

async fn unpack(lua: &mut Lua, args: Args) -> Result<usize> {
    let text = lua.check_bytes(args, 1)?;
    let data = lua.check_bytes(args, 2)?;
    let position @ 1.. = lua.opt_int(args, 3, 1)? else {
        return Err(lua.arg_error(args, 3, "offset must be 1 or greater"));
    };
    let too_short = |lua: &mut Lua| lua.arg_error(args, 2, "data string too short");

    let mut format = Format::new(&text);
    let mut offset = position as usize - 1;
    let base = lua.top();
    while let Some(mut item) = format.next(lua, args, offset).await? {
        offset += item.padding;
        let rest = data.get(offset..).ok_or_else(|| too_short(lua))?;

        if item.option == b's' {
            let (text, [_, ..]) = lua.scan(rest, |byte| byte == 0).await? else {
                return Err(lua.error("unfinished string in data"));
            };
            item.size = text.len() + 1;
        } else if item.option == b'c' && item.size == 0 {
            let previous = if lua.top() > base {
                lua.pop()
            } else {
                Value::Nil
            };
            let size = lua.to_number(previous)?.and_then(|size| size.as_f64());
            let size = size.ok_or_else(|| lua.error("format 'c0' needs a previous size"))?;
            item.size = to_unsigned(size) as usize;
        }

        let bytes = rest.get(..item.size).ok_or_else(|| too_short(lua))?;
        offset += item.size;
        match item.option {
            b'x' => continue,
            b'c' => lua.ret_bytes(bytes)?,
            b's' => lua.ret_bytes(&bytes[..item.size - 1])?,
            option => lua.ret(format.decode_number(option, bytes))?,
        };
        if lua.top() - base >= LUA_RESULTS_MAX {
            return Err(lua.error("stack overflow (too many results)"));
        }
    }

    lua.push(offset + 1)?;
    Ok(lua.top() - base)
}

async fn size(lua: &mut Lua, args: Args) -> Result<usize> {
    let text = lua.check_bytes(args, 1)?;
    let mut format = Format::new(&text);
    let mut total = 0;
    while let Some(item) = format.next(lua, args, total).await? {
        match (item.option, item.size) {
            (b's', _) => return Err(lua.arg_error(args, 1, "option 's' has no fixed size")),
            (b'c', 0) => return Err(lua.arg_error(args, 1, "option 'c0' has no fixed size")),
            _ => total += item.padding + item.size,
        }
    }
    lua.ret(total)
}
