//! Names of functions, and the lines that flame graphs are drawn from.

use super::Profile;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::fmt::{self, Write};
use rayos_base::profiler::address_of;
use rayos_base::report::LaterLines;
use rayos_base::symbols::Symbols;

/// The symbols of the kernel, if it was built with them.
#[derive(Clone, Copy)]
pub struct Names(pub Option<Symbols<'static>>);

/// A function as people see it: its name, or else its address.
pub struct Name(Names, u32);

impl Names {
    pub const fn of(self, function: u32) -> Name {
        Name(self, function)
    }

    /// The function that an address is in.
    pub fn function_at(self, frame: u32) -> u32 {
        let symbols = self.0;
        let function = symbols.and_then(|symbols| symbols.function_at(address_of(frame)));
        function.map_or(frame, |(start, _)| start as u32)
    }

    /// Where the function is in the source.
    pub fn source(self, function: u32) -> Option<(&'static str, u32)> {
        let source = self.0?.lookup(address_of(function))?.source?;
        Some((source.file, source.line))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(Names(symbols), function) = *self;
        let address = address_of(function);
        match symbols.and_then(|symbols| symbols.function_at(address)) {
            Some((_, name)) => f.write_str(name),
            None => write!(f, "{address:#x}"),
        }
    }
}

/// Folded stacks: `outermost;...;innermost samples`, one line for each.
pub struct Folded {
    profile: Rc<Profile>,
    names: Names,
    /// The nodes that samples ended in.
    ends: Vec<u16>,
}

impl Folded {
    pub fn new(profile: Rc<Profile>, names: Names) -> Self {
        let nodes = profile.tree.nodes.iter().enumerate();
        let ends = nodes.filter(|(_, node)| node.own > 0);
        let ends = ends.map(|(index, _)| index as u16).collect();
        Self {
            profile,
            names,
            ends,
        }
    }
}

impl LaterLines for Folded {
    fn count(&self) -> usize {
        self.ends.len()
    }

    fn write(&self, index: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tree = &self.profile.tree;
        let end = usize::from(self.ends[index]);
        let callers = tree.callers(end);
        let depth = callers.clone().count();
        for place in (0..depth).rev() {
            if let Some(node) = callers.clone().nth(place) {
                write!(Joined(f), "{}", self.names.of(node.function))?;
                f.write_str(if place > 0 { ";" } else { "" })?;
            }
        }
        if depth == 0 {
            f.write_str("unknown")?;
        }
        write!(f, " {}", tree.nodes[end].own)
    }
}

/// Keeps the sign that separates functions out of their names, where types such as `[u8; 4]` have it.
struct Joined<'a, 'b>(&'a mut fmt::Formatter<'b>);

impl Write for Joined<'_, '_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for (index, piece) in text.split(';').enumerate() {
            self.0.write_str(if index > 0 { "," } else { "" })?;
            self.0.write_str(piece)?;
        }
        Ok(())
    }
}
