//! Function names, and folded stacks for flame graphs.

use super::Profile;
use alloc::rc::Rc;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::profiler::address_of;
use rayos_base::report::LazyLines;
use rayos_base::symbols::Symbols;

/// The symbols of the kernel, if it was built with them.
#[derive(Clone, Copy)]
pub struct Symbolizer(pub Option<Symbols<'static>>);

impl Symbolizer {
    /// Displays a function's name, or else its address.
    pub fn of(self, function: u32) -> impl fmt::Display {
        let address = address_of(function);
        fmt::from_fn(
            move |f| match self.0.and_then(|it| it.function_at(address)) {
                Some((_, name)) => f.write_str(name),
                None => write!(f, "{address:#x}"),
            },
        )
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

/// Folded stacks: `outermost;...;innermost samples`, one line for each.
pub struct FoldedStacks {
    profile: Rc<Profile>,
    names: Symbolizer,
    /// The nodes that were the innermost frame of at least one sample.
    leaves: Vec<u16>,
}

impl FoldedStacks {
    pub fn new(profile: Rc<Profile>, names: Symbolizer) -> Self {
        let nodes = profile.tree.nodes.iter().enumerate();
        let leaves = nodes.filter(|(_, node)| node.self_samples > 0);
        let leaves = leaves.map(|(index, _)| index as u16).collect();
        Self {
            profile,
            names,
            leaves,
        }
    }
}

impl LazyLines for FoldedStacks {
    fn count(&self) -> usize {
        self.leaves.len()
    }

    fn write(&self, index: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tree = &self.profile.tree;
        let end = usize::from(self.leaves[index]);
        let callers = tree.callers(end);
        let depth = callers.clone().count();
        for level in (0..depth).rev() {
            if let Some(node) = callers.clone().nth(level) {
                // The separator also occurs in types such as `[u8; 4]`.
                f.write_str(&self.names.of(node.function).to_string().replace(';', ","))?;
                f.write_str(if level > 0 { ";" } else { "" })?;
            }
        }
        if depth == 0 {
            f.write_str("unknown")?;
        }
        write!(f, " {}", tree.nodes[end].self_samples)
    }
}
