//! The `string` library (manual, 5.4), without `dump`.

use alloc::{boxed::Box, sync::Arc, vec::Vec};
use core::ops::Range;

use super::buffer::{BLOCK_SIZE, Suspended};
use super::format::format;
use super::pattern::{Capture, Matcher, Search};
use crate::{Args, Field, LUA_RESULTS_MAX, Library, Lua, Native, Result, Value};

pub(super) static LIBRARY: Library = Library(&[
    Field::function("byte", byte),
    Field::function("char", char),
    Field::future("find", |lua, args| Box::pin(find(lua, args))),
    Field::future("format", |lua, args| Box::pin(format(lua, args))),
    Field::function("gfind", gmatch),
    Field::function("gmatch", gmatch),
    Field::future("gsub", |lua, args| Box::pin(gsub(lua, args))),
    Field::function("len", len),
    Field::function("lower", |lua, args| {
        map(lua, args, <[u8]>::make_ascii_lowercase)
    }),
    Field::future("match", |lua, args| Box::pin(first_match(lua, args))),
    Field::function("rep", rep),
    Field::function("reverse", |lua, args| map(lua, args, <[u8]>::reverse)),
    Field::function("sub", sub),
    Field::function("upper", |lua, args| {
        map(lua, args, <[u8]>::make_ascii_uppercase)
    }),
]);

static NEXT_MATCH: Native = Native::future("gmatch", |lua, args| Box::pin(next_match(lua, args)));

/// The offsets between two positions, which count from 1, or from the end if they are negative.
fn span(text: &[u8], first: i64, last: i64) -> Range<usize> {
    let size = text.len() as i64;
    let [first, last] = [first, last].map(|at| if at < 0 { at + size + 1 } else { at });
    let start = (first - 1).clamp(0, size);
    start as usize..last.clamp(start, size) as usize
}

fn len(lua: &mut Lua, args: Args) -> Result<usize> {
    let text = lua.check_str(args, 1)?;
    lua.ret(lua.bytes(text).len())
}

fn sub(lua: &mut Lua, args: Args) -> Result<usize> {
    let text = lua.check_bytes(args, 1)?;
    let range = span(&text, lua.check_int(args, 2)?, lua.opt_int(args, 3, -1)?);
    lua.ret_bytes(&text[range])
}

fn byte(lua: &mut Lua, args: Args) -> Result<usize> {
    let text = lua.check_bytes(args, 1)?;
    let first = lua.opt_int(args, 2, 1)?;
    let bytes = &text[span(&text, first, lua.opt_int(args, 3, first)?)];
    if bytes.len() > LUA_RESULTS_MAX {
        return Err(lua.error("stack overflow (string slice too long)"));
    }
    lua.charge(bytes.len())?;
    bytes.iter().map(|byte| lua.ret(u32::from(*byte))).sum()
}

fn char(lua: &mut Lua, args: Args) -> Result<usize> {
    let mut out = Vec::new();
    lua.for_each_arg(args, |lua, n| {
        let byte = u8::try_from(lua.check_int(args, n)?);
        let byte = byte.map_err(|_| lua.arg_error(args, n, "invalid value"))?;
        lua.write(&mut out, &[byte])
    })?;
    lua.ret_bytes(&out)
}

fn map(lua: &mut Lua, args: Args, change: fn(&mut [u8])) -> Result<usize> {
    let text = lua.check_bytes(args, 1)?;
    let mut out = Vec::new();
    lua.write(&mut out, &text)?;
    lua.charge(out.len() / 4)?;
    change(&mut out);
    lua.ret_bytes(&out)
}

fn rep(lua: &mut Lua, args: Args) -> Result<usize> {
    let text = lua.check_bytes(args, 1)?;
    let count = lua.check_int(args, 2)?.clamp(0, i32::MAX.into()) as usize;
    lua.check_memory(text.len() * count)?;
    lua.charge_bytes(text.len() * count)?;
    lua.ret_bytes(&text.repeat(count))
}

/// The matches of a pattern in a subject, from left to right.
struct Matches {
    subject: Arc<[u8]>,
    pattern: Arc<[u8]>,
    matcher: Matcher,
}

impl Matches {
    fn new(lua: &mut Lua, args: Args) -> Result<Self> {
        let subject = lua.check_bytes(args, 1)?;
        let pattern = lua.check_bytes(args, 2)?;
        let matcher = Matcher::new(pattern.starts_with(b"^"));
        Ok(Self {
            subject,
            pattern,
            matcher,
        })
    }

    async fn search(&mut self, lua: &mut Lua, start: usize) -> Result<Option<Range<usize>>> {
        self.matcher.restart(start);
        loop {
            let (result, steps) = self
                .matcher
                .search(&self.subject, &self.pattern, BLOCK_SIZE);
            lua.work(8 + 2 * steps).await?;
            match result.map_err(|error| lua.error(error))? {
                Search::Found(range) => return Ok(Some(range)),
                Search::NotFound => return Ok(None),
                Search::Paused => {}
            }
        }
    }

    async fn search_plain(&self, lua: &mut Lua, start: usize) -> Result<Option<Range<usize>>> {
        let mut rest = &self.subject[start..];
        let needle = &*self.pattern;
        while !rest.starts_with(needle) {
            if rest.len() <= needle.len() {
                return Ok(None);
            }
            lua.charge_bytes(needle.len())?;
            (_, rest) = lua.scan(&rest[1..], |byte| byte == needle[0]).await?;
        }
        let start = self.subject.len() - rest.len();
        Ok(Some(start..start + needle.len()))
    }

    fn capture(&self, lua: &mut Lua, index: usize) -> Result<Value> {
        match self
            .matcher
            .capture(index)
            .map_err(|error| lua.error(error))?
        {
            Capture::Text(range) => lua.string(&self.subject[range]),
            Capture::Position(offset) => Ok((offset + 1).into()),
        }
    }

    fn push_captures(&self, lua: &mut Lua, count_min: usize) -> Result<usize> {
        (0..self.matcher.capture_count().max(count_min))
            .map(|index| self.capture(lua, index).and_then(|value| lua.ret(value)))
            .sum()
    }

    /// Writes `template` with the captures in place of `%1` to `%9`.
    async fn expand(
        &self,
        lua: &mut Lua,
        out: &mut Vec<u8>,
        mut template: &[u8],
        whole: &[u8],
    ) -> Result<()> {
        loop {
            let (text, rest) = lua.scan(template, |byte| byte == b'%').await?;
            lua.write(out, text)?;
            match *rest {
                [] => return Ok(()),
                [_] => return lua.write(out, b"\0"),
                [_, b'0', ..] => lua.write(out, whole)?,
                [_, digit @ b'1'..=b'9', ..] => match self.matcher.capture((digit - b'1').into()) {
                    Ok(Capture::Text(range)) => lua.write(out, &self.subject[range])?,
                    Ok(Capture::Position(at)) => write_replacement(lua, out, (at + 1).into())?,
                    Err(error) => return Err(lua.error(error)),
                },
                [_, byte, ..] => lua.write(out, &[byte])?,
            }
            template = &rest[2..];
        }
    }

    /// Asks a function or a table for the replacement of the match.
    async fn look_up(&self, lua: &mut Lua, source: Value) -> Result<Value> {
        if !source.is_function() {
            let key = self.capture(lua, 0)?;
            return lua.index(source, key).await;
        }
        let captures = (0..self.matcher.capture_count().max(1)).map(|n| self.capture(lua, n));
        let captures = captures.collect::<Result<Vec<_>>>()?;
        lua.call(source, &captures).await
    }
}

fn write_replacement(lua: &mut Lua, out: &mut Vec<u8>, value: Value) -> Result<()> {
    match lua.to_str(value)? {
        Some(text) => lua.write(out, &lua.share(text)),
        None => Err(lua.error(format_args!(
            "invalid replacement value (a {})",
            value.type_name()
        ))),
    }
}

async fn find(lua: &mut Lua, args: Args) -> Result<usize> {
    let mut matches = Matches::new(lua, args)?;
    let start = span(&matches.subject, lua.opt_int(args, 3, 1)?, -1).start;
    let is_special = |byte| {
        matches!(
            byte,
            0 | b'^' | b'$' | b'*' | b'+' | b'?' | b'.' | b'(' | b'[' | b'%' | b'-'
        )
    };
    let (_, special) = lua.scan(&matches.pattern, is_special).await?;
    let found = if lua.arg(args, 4).is_true() || matches!(special, [] | [0, ..]) {
        matches.search_plain(lua, start).await?
    } else {
        matches.search(lua, start).await?
    };
    let Some(found) = found else {
        return lua.ret(Value::Nil);
    };
    lua.push(found.start + 1)?;
    lua.push(found.end)?;
    Ok(2 + matches.push_captures(lua, 0)?)
}

async fn first_match(lua: &mut Lua, args: Args) -> Result<usize> {
    let mut matches = Matches::new(lua, args)?;
    let start = span(&matches.subject, lua.opt_int(args, 3, 1)?, -1).start;
    match matches.search(lua, start).await? {
        Some(_) => matches.push_captures(lua, 1),
        None => lua.ret(Value::Nil),
    }
}

fn gmatch(lua: &mut Lua, args: Args) -> Result<usize> {
    let subject = lua.check_str(args, 1)?;
    let pattern = lua.check_str(args, 2)?;
    let state = lua.table(3)?;
    lua.set(state, 1, subject)?;
    lua.set(state, 2, pattern)?;
    lua.set(state, 3, 0)?;
    let iterator = lua.bind(&NEXT_MATCH, state.into())?;
    lua.ret(iterator)
}

async fn next_match(lua: &mut Lua, args: Args) -> Result<usize> {
    let Value::Table(state) = lua.bound(args) else {
        return Ok(0);
    };
    let fields = (lua.get(state, 1)?, lua.get(state, 2)?, lua.get(state, 3)?);
    let (Value::Str(subject), Value::Str(pattern), Value::Int(start)) = fields else {
        return Ok(0);
    };
    let mut matches = Matches {
        subject: lua.share(subject),
        pattern: lua.share(pattern),
        matcher: Matcher::new(false),
    };
    let Some(found) = matches.search(lua, start as usize).await? else {
        return Ok(0);
    };
    lua.set(state, 3, found.end.max(found.start + 1))?;
    matches.push_captures(lua, 1)
}

async fn gsub(lua: &mut Lua, args: Args) -> Result<usize> {
    let mut matches = Matches::new(lua, args)?;
    let count_max = lua.opt_int(args, 4, i64::MAX)?;
    let source = lua.arg(args, 3);
    let template = lua.to_str(source)?.map(|text| lua.share(text));
    if template.is_none() && !source.is_function() && !matches!(source, Value::Table(_)) {
        return Err(lua.arg_error(args, 3, "string/function/table expected"));
    }

    let mut out = Vec::new();
    let mut count = 0;
    let mut copied = 0;
    let mut start = 0;
    while count < count_max
        && let Some(found) = matches.search(lua, start).await?
    {
        lua.write(&mut out, &matches.subject[copied..found.start])?;
        count += 1;
        copied = found.end;
        start = found.end.max(found.start + 1);

        let whole = &matches.subject[found];
        if let Some(template) = &template {
            matches.expand(lua, &mut out, template, whole).await?;
        } else {
            lua.state::<Suspended>().0 += out.len();
            let replacement = matches.look_up(lua, source).await;
            lua.state::<Suspended>().0 -= out.len();
            match replacement? {
                value if value.is_true() => write_replacement(lua, &mut out, value)?,
                _ => lua.write(&mut out, whole)?,
            }
        }

        if matches.matcher.anchored {
            break;
        }
    }

    lua.write(&mut out, &matches.subject[copied..])?;
    Ok(lua.ret_bytes(&out)? + lua.ret(count)?)
}
