//! Parses an exported audit trail: lines of JSON, exactly as the kernel writes them.

use rayos_audit::{
    AuditEntry, AuditObject, AuditText, ChainBaseLine, ChainFinding, ChainHeadLine, ChainLink,
    ChainSource, EntryLine, Kind, Level, LinkedEntry, Outcome, SealedEntry, Verb,
};
use rayos_base::digest::{DIGEST_BYTES, Digest, parse_hex};
use rayos_base::subject::Subject;
use rayos_base::time::Instant;
use serde_json::Value;

/// One or more pages of an exported audit trail.
#[derive(Clone, Debug)]
pub struct Export {
    pub base: ChainLink,
    pub head: ChainLink,
    /// The number of the first entry of the next page, as given in the export's last line.
    pub next: Option<u64>,
    entries: Vec<SealedEntry>,
    /// The previous hash recorded in each entry.
    previous: Vec<Digest>,
    /// Page boundaries, each with the number of entries before it.
    boundaries: Vec<(usize, PageBoundary)>,
}

#[derive(Clone, Copy, Debug)]
struct PageBoundary {
    end: ChainLink,
    begin: ChainLink,
}

enum Line {
    Base(ChainLink),
    Entry(Box<SealedEntry>, Digest),
    Head(ChainLink, Option<u64>),
}

impl Export {
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut reader = Reader::default();
        let mut count = 0;
        for (index, text) in text.lines().enumerate() {
            count = index + 1;
            let result = reader.read(text.trim());
            result.map_err(|reason| format!("line {count}: {reason}"))?;
        }
        let reason = "no head at the end; the export is incomplete";
        reader.end().ok_or(format!("line {count}: {reason}"))
    }

    /// Checks that the pages are consecutive.
    pub fn verify_boundaries(&self) -> Result<(), String> {
        for (index, boundary) in &self.boundaries {
            let point = self.point(*index);
            if boundary.end != point {
                let entries = point.entries;
                return Err(ChainFinding::Head { entries }.to_string());
            }
            if boundary.begin != boundary.end {
                let entries = boundary.begin.entries;
                return Err(ChainFinding::Base { entries }.to_string());
            }
        }
        Ok(())
    }

    /// Returns the number of entries that the chain had when its head was `hash`.
    pub fn entry_count_at(&self, hash: &Digest) -> Option<u64> {
        let points = (0..=self.entries.len()).map(|index| self.point(index));
        let mut fitting = points.filter(|point| point.hash == *hash);
        fitting.next().map(|point| point.entries)
    }

    fn point(&self, index: usize) -> ChainLink {
        match index.checked_sub(1) {
            None => self.base,
            Some(index) => ChainLink::after(&self.entries[index].entry, self.entries[index].hash),
        }
    }
}

impl ChainSource for Export {
    fn base(&self) -> ChainLink {
        self.base
    }

    fn head(&self) -> ChainLink {
        self.head
    }

    fn entry(&self, index: usize) -> Option<LinkedEntry<'_>> {
        let sealed = self.entries.get(index)?;
        Some(LinkedEntry {
            entry: &sealed.entry,
            hash: &sealed.hash,
            previous: self.previous.get(index),
        })
    }
}

#[derive(Default)]
struct Reader {
    base: Option<ChainLink>,
    /// Head of the last page, until another page begins.
    head: Option<(ChainLink, Option<u64>)>,
    entries: Vec<SealedEntry>,
    previous: Vec<Digest>,
    boundaries: Vec<(usize, PageBoundary)>,
}

impl Reader {
    fn read(&mut self, text: &str) -> Result<(), &'static str> {
        if text.is_empty() {
            return Ok(());
        }
        let value: Value = serde_json::from_str(text).map_err(|_| "not JSON")?;
        match value.get("report") {
            Some(report) => {
                // A JSON response from the kernel, which wraps the lines.
                let mut lines = lines_of(report).peekable();
                lines.peek().ok_or("not an answer of audit export")?;
                lines.try_for_each(|line| self.take(parse_line(line)?))
            }
            None => self.take(parse_value(text, &value)?),
        }
    }

    fn take(&mut self, line: Line) -> Result<(), &'static str> {
        match (line, self.base, self.head) {
            (Line::Base(base), None, _) => self.base = Some(base),
            (Line::Base(begin), Some(_), Some((end, _))) => {
                self.boundaries
                    .push((self.entries.len(), PageBoundary { end, begin }));
                self.head = None;
            }
            (Line::Entry(sealed, previous), Some(_), None) => {
                self.entries.push(*sealed);
                self.previous.push(previous);
            }
            (Line::Head(head, next), Some(_), None) => self.head = Some((head, next)),
            (Line::Base(_), Some(_), None) => {
                return Err("a page begins in the middle of another one");
            }
            (_, None, _) => return Err("the first line must be a base"),
            (_, _, Some(_)) => return Err("only another page may follow a head"),
        }
        Ok(())
    }

    fn end(self) -> Option<Export> {
        let (head, next) = self.head?;
        Some(Export {
            base: self.base?,
            head,
            next,
            entries: self.entries,
            previous: self.previous,
            boundaries: self.boundaries,
        })
    }
}

fn lines_of(report: &Value) -> impl Iterator<Item = &str> {
    let blocks = report.as_array().into_iter().flatten();
    let texts = blocks.filter_map(|block| block.get("lines")?.as_array());
    texts.flatten().filter_map(Value::as_str)
}

fn parse_line(text: &str) -> Result<Line, &'static str> {
    let value = serde_json::from_str(text).map_err(|_| "a line is not JSON")?;
    parse_value(text, &value)
}

/// Accepts only the kernel's exact formatting, so that bytes not covered by a hash cannot vary.
fn parse_value(text: &str, value: &Value) -> Result<Line, &'static str> {
    const ODD: &str = "not written the way the kernel writes it";
    let line = decode(value).ok_or("neither a base, an entry, nor a head")?;
    let written = match &line {
        Line::Base(link) => ChainBaseLine(*link).to_string(),
        Line::Entry(sealed, previous) => EntryLine { sealed, previous }.to_string(),
        Line::Head(head, next) => {
            let head = *head;
            let next = *next;
            ChainHeadLine { head, next }.to_string()
        }
    };
    if written == text { Ok(line) } else { Err(ODD) }
}

fn decode(value: &Value) -> Option<Line> {
    if let Some(base) = value.get("base") {
        return Some(Line::Base(link(base)?));
    }
    if let Some(head) = value.get("head") {
        let head = link(head)?;
        let next = match value.get("next")? {
            Value::Null => None,
            next => Some(next.as_u64().filter(|next| *next == head.entries)?),
        };
        return Some(Line::Head(head, next));
    }

    let number = |key| value.get(key)?.as_u64();
    let text = |key| value.get(key)?.as_str();
    let entry = AuditEntry {
        // Reject `u64::MAX`, because the entry count of the next link would overflow.
        number: number("number").filter(|number| *number < u64::MAX)?,
        at: Instant::from_nanos(number("at_ns")?),
        times: u32::try_from(number("count")?).ok()?,
        level: Level::parse(text("level")?)?,
        kind: Kind::parse(text("kind")?)?,
        subject: Subject::parse(text("subject")?)?,
        verb: Verb::parse(text("verb")?)?,
        outcome: Outcome::parse(text("outcome")?)?,
        object: AuditObject::new(text("object")?),
        text: AuditText::new(text("text")?),
    };

    let hash = parse_digest(text("hash")?)?;
    let sealed = Box::new(SealedEntry { entry, hash });
    Some(Line::Entry(sealed, parse_digest(text("prev")?)?))
}

fn link(value: &Value) -> Option<ChainLink> {
    Some(ChainLink {
        entries: value.get("entries")?.as_u64()?,
        hash: parse_digest(value.get("hash")?.as_str()?)?,
    })
}

pub fn parse_digest(digits: &str) -> Option<Digest> {
    let mut digest = [0; DIGEST_BYTES];
    let length = parse_hex(digits, &mut digest)?.len();
    (length == DIGEST_BYTES).then_some(digest)
}
