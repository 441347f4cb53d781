//! Collects the functions of an executable and their source lines from its debug information.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use addr2line::{Context, gimli};
use anyhow::{Context as _, ensure};
use object::{Object, ObjectSection, ObjectSymbol, SymbolKind};

/// Maximum length of a function name. Longer names help no reader.
const NAME_CHARACTERS_MAX: usize = 160;

type Slice<'data> = gimli::EndianSlice<'data, gimli::RunTimeEndian>;

/// The functions and source files of an executable.
pub struct Program {
    /// Sorted by address, without overlaps.
    pub functions: Vec<Function>,
    /// Paths of source files, each once.
    pub files: Vec<String>,
}

/// A function and its lines.
pub struct Function {
    pub address: u64,
    pub size_bytes: u64,
    pub name: String,
    /// The rows, sorted by address and starting at the function's address. Adjacent rows have different lines.
    pub rows: Vec<LineRow>,
}

/// A row of the line table. The code starting at `address` was compiled from `line`.
pub struct LineRow {
    pub address: u64,
    pub line: Option<Line>,
}

/// A line of a source file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Line {
    /// Index into [`Program::files`].
    pub file: usize,
    pub number: u32,
}

/// Reads names from the symbol table and lines from the DWARF sections.
pub fn collect(object: &object::File<'_>, root: &Path) -> anyhow::Result<Program> {
    let mut functions = functions(object);
    ensure!(
        !functions.is_empty(),
        "no symbol table; link it without stripping"
    );

    let endian = if object.is_little_endian() {
        gimli::RunTimeEndian::Little
    } else {
        gimli::RunTimeEndian::Big
    };
    let dwarf = gimli::Dwarf::load(|id| -> Result<_, object::Error> {
        let data = match object.section_by_name(id.name()) {
            Some(section) => section.data()?,
            None => &[],
        };
        Ok(gimli::EndianSlice::new(data, endian))
    })?;
    let context = Context::from_dwarf(dwarf).context("cannot read its debug information")?;

    let mut files = Files {
        root: root.into(),
        ..Files::default()
    };
    for function in &mut functions {
        function.rows = rows(&context, &mut files, function)?;
    }
    Ok(Program {
        functions,
        files: files.paths,
    })
}

/// All code symbols, one per address.
fn functions(object: &object::File<'_>) -> Vec<Function> {
    let mut code_ends = HashMap::new();
    for section in object.sections() {
        if section.kind() == object::SectionKind::Text {
            code_ends.insert(section.index(), section.address() + section.size());
        }
    }
    // If several symbols share an address, the largest one wins; assembly labels have no size.
    let mut by_address: BTreeMap<u64, (u64, &str, u64)> = BTreeMap::new();
    for symbol in object.symbols() {
        let code_end = symbol
            .section_index()
            .and_then(|index| code_ends.get(&index));
        let (Some(&code_end), Ok(name)) = (code_end, symbol.name()) else {
            continue;
        };
        let is_named_code = matches!(
            symbol.kind(),
            SymbolKind::Text | SymbolKind::Label | SymbolKind::Unknown
        ) && !name.is_empty()
            && !name.starts_with(['.', '$']);
        if is_named_code && symbol.address() < code_end {
            let known = by_address.entry(symbol.address()).or_default();
            if known.1.is_empty() || symbol.size() > known.0 {
                *known = (symbol.size(), name, code_end);
            }
        }
    }
    without_overlaps(by_address)
}

/// Removes overlaps between symbols. A label without a size is dropped if it lies inside a function, and otherwise
/// extends to the next symbol.
fn without_overlaps(by_address: BTreeMap<u64, (u64, &str, u64)>) -> Vec<Function> {
    let mut functions = Vec::<Function>::new();
    let mut addresses = by_address
        .keys()
        .copied()
        .skip(1)
        .collect::<Vec<_>>()
        .into_iter();
    let mut taken_until = 0;
    for (address, (size_bytes, name, code_end)) in by_address {
        let next_address = addresses.next().unwrap_or(u64::MAX);
        if address < taken_until {
            continue;
        }
        let end = match size_bytes {
            0 => next_address.min(code_end),
            _ => address + size_bytes,
        };
        taken_until = end;
        functions.push(Function {
            address,
            size_bytes: end - address,
            name: readable(name),
            rows: Vec::new(),
        });
    }
    functions
}

/// The demangled name, without the hash and without generic arguments.
fn readable(symbol: &str) -> String {
    let name = without_generics(&format!("{:#}", rustc_demangle::demangle(symbol)));
    match name.char_indices().nth(NAME_CHARACTERS_MAX) {
        Some((cut, _)) => format!("{}…", &name[..cut]),
        None => name,
    }
}

/// Removes generic arguments, so that all instances of a function share one string. Keeps `<Type as Trait>`.
fn without_generics(name: &str) -> String {
    let mut kept = String::new();
    let mut depth = 0;
    for (at, character) in name.char_indices() {
        let follows_path = || kept.ends_with(|it: char| it.is_alphanumeric() || it == ':');
        match character {
            '<' if depth > 0 || follows_path() && !name[at..].starts_with("<impl ") => {
                kept.truncate(kept.trim_end_matches("::").len());
                depth += 1;
            }
            '>' if depth > 0 && !name[..at].ends_with('-') => depth -= 1,
            _ if depth == 0 => kept.push(character),
            _ => {}
        }
    }
    kept
}

/// Returns a row for each address in `function` at which the source line changes.
fn rows(
    context: &Context<Slice<'_>>,
    files: &mut Files,
    function: &Function,
) -> anyhow::Result<Vec<LineRow>> {
    let end = function.address + function.size_bytes;
    let mut rows = vec![LineRow {
        address: function.address,
        line: None,
    }];
    for (address, _, _) in context.find_location_range(function.address, end)? {
        let line = best_line(context, files, address)?;
        match rows.last_mut() {
            Some(last) if last.line == line => {}
            Some(last) if last.address >= address => last.line = line,
            _ => rows.push(LineRow { address, line }),
        }
    }
    Ok(rows)
}

/// The line that a reader of a backtrace wants to see for `address`.
///
/// Inlined code has one source line per inlined function. The innermost line in the project's own source is preferred,
/// because a line inside `Option::expect` does not identify the caller.
fn best_line(
    context: &Context<Slice<'_>>,
    files: &mut Files,
    address: u64,
) -> anyhow::Result<Option<Line>> {
    let mut frames = context.find_frames(address).skip_all_loads()?;
    let mut best: Option<(Origin, Line)> = None;
    while let Some(frame) = frames.next()? {
        let Some(location) = frame.location else {
            continue;
        };
        let (Some(path), Some(number @ 1..)) = (location.file, location.line) else {
            continue;
        };
        let (file, origin) = files.index(path);
        if best.is_none_or(|(best_origin, _)| origin < best_origin) {
            best = Some((origin, Line { file, number }));
        }
        if origin == Origin::Project {
            break;
        }
    }
    Ok(best.map(|(_, line)| line))
}

/// The origin of a source file, in order of preference for backtraces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    Project,
    Dependency,
    StandardLibrary,
}

/// The source files seen so far.
#[derive(Default)]
struct Files {
    root: PathBuf,
    paths: Vec<String>,
    indices: HashMap<String, usize>,
    /// Maps the address of a recorded path to its index in `paths`. Hashing the path's text would dominate the run
    /// time.
    known: HashMap<*const str, (usize, Origin)>,
}

impl Files {
    fn index(&mut self, recorded: &str) -> (usize, Origin) {
        if let Some(&known) = self.known.get(&(recorded as *const str)) {
            return known;
        }
        let (path, origin) = shortened(recorded, &self.root);
        let index = *self.indices.entry(path).or_insert_with_key(|path| {
            self.paths.push(path.clone());
            self.paths.len() - 1
        });
        self.known.insert(recorded, (index, origin));
        (index, origin)
    }
}

/// Strips the build machine's directories from a source path.
fn shortened(recorded: &str, root: &Path) -> (String, Origin) {
    if let Ok(inside) = Path::new(recorded).strip_prefix(root) {
        return (inside.display().to_string(), Origin::Project);
    }
    // .../registry/src/<index>/smoltcp-0.13.1/src/lib.rs
    if let Some((_, inside)) = recorded.split_once("/registry/src/") {
        let path = inside.split_once('/').map_or(inside, |(_, path)| path);
        return (path.to_owned(), Origin::Dependency);
    }
    // .../library/core/src/option.rs
    if let Some((_, inside)) = recorded.split_once("/library/") {
        return (inside.to_owned(), Origin::StandardLibrary);
    }
    (recorded.to_owned(), Origin::Project)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_lose_the_machine_that_compiled_them() {
        let cases = [
            (
                "/rayos/crates/kernel/src/boot.rs",
                "crates/kernel/src/boot.rs",
                Origin::Project,
            ),
            (
                "/rustc/59807616/library/core/src/option.rs",
                "core/src/option.rs",
                Origin::StandardLibrary,
            ),
            (
                "/cargo/registry/src/index-1949cf8c/heapless-0.9.3/src/vec.rs",
                "heapless-0.9.3/src/vec.rs",
                Origin::Dependency,
            ),
        ];
        for (recorded, path, origin) in cases {
            assert_eq!(
                shortened(recorded, Path::new("/rayos")),
                (path.to_owned(), origin)
            );
        }
    }

    #[test]
    fn names_lose_their_generic_arguments() {
        for (name, short) in [
            ("a::f::<fn() -> B<u8>>::{closure#0}", "a::f::{closure#0}"),
            ("<a::B<u8> as C<D>>::f", "<a::B as C>::f"),
            ("a::<impl B<u8>>::f", "a::<impl B>::f"),
        ] {
            assert_eq!(without_generics(name), short);
        }
    }

    #[test]
    fn names_lose_the_hash_and_keep_a_readable_length() {
        assert_eq!(
            readable("_ZN4core6option13expect_failed17h0123456789abcdefE"),
            "core::option::expect_failed"
        );
        assert_eq!(readable("_start"), "_start");
        assert_eq!(
            readable(&"ä".repeat(200)).chars().count(),
            NAME_CHARACTERS_MAX + 1
        );
    }
}
