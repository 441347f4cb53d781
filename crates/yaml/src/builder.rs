//! Builds the tree from the parser's events, without recursion.

use crate::{DEPTH_MAX, NODES_MAX, TEXT_BYTES_MAX};
use crate::{ErrorKind, YamlEntry, YamlError, YamlNode, YamlValue};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::rc::Rc;
use alloc::vec::Vec;
use granit_parser::{Event, Parser, ScalarStyle};

const MERGE_KEY: &str = "<<";
/// The parser's anchor ID for a node without an anchor.
const NO_ANCHOR: usize = 0;

/// Parses a text of at most one document. An empty text gives `Null`.
pub fn parse(text: &str) -> Result<YamlNode, YamlError> {
    let mut builder = TreeBuilder::default();
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| YamlError {
            line: error.marker().line(),
            kind: ErrorKind::Syntax(error.info()),
        })?;
        let line = span.start.line();
        builder
            .on_event(event, line)
            .map_err(|kind| YamlError { line, kind })?;
    }
    Ok(builder.root.unwrap_or(YamlNode {
        line: 1,
        value: YamlValue::Null,
        is_plain: false,
    }))
}

/// The size of a tree with its aliases expanded.
#[derive(Clone, Copy, Default)]
struct TreeSize {
    nodes: usize,
    bytes: usize,
}

#[derive(Clone)]
struct Subtree {
    node: YamlNode,
    size: TreeSize,
    /// The levels of collections in it; 0 for a scalar.
    height: usize,
}

/// A collection whose end has not been read yet.
struct OpenCollection {
    line: usize,
    anchor_id: usize,
    /// The size of the document before this collection.
    start: TreeSize,
    height: usize,
    children: Children,
}

enum Children {
    Sequence(Vec<YamlNode>),
    Mapping(OpenMapping),
}

#[derive(Default)]
struct OpenMapping {
    entries: Vec<YamlEntry>,
    keys: BTreeSet<Rc<str>>,
    /// The key whose value comes next, and its line.
    pending_key: Option<(Rc<str>, usize)>,
    /// The entries of the mappings after `<<`.
    merged: Vec<YamlEntry>,
}

#[derive(Default)]
struct TreeBuilder {
    /// The innermost collection is last.
    open: Vec<OpenCollection>,
    anchors: BTreeMap<usize, Subtree>,
    size: TreeSize,
    root: Option<YamlNode>,
}

impl TreeBuilder {
    fn on_event(&mut self, event: Event<'_>, line: usize) -> Result<(), ErrorKind> {
        match event {
            Event::DocumentStart { .. } if self.root.is_some() => Err(ErrorKind::SecondDocument),
            Event::Scalar {
                value,
                style,
                anchor_id,
                tag,
                ..
            } => {
                let is_plain = matches!(style, ScalarStyle::Plain { .. }) && tag.is_none();
                self.on_scalar(&value, is_plain, anchor_id, line)
            }
            Event::Alias { anchor_id, .. } => self.on_alias(anchor_id, line),
            Event::SequenceStart { anchor_id, .. } => {
                self.on_start(Children::Sequence(Vec::new()), anchor_id, line)
            }
            Event::MappingStart { anchor_id, .. } => {
                self.on_start(Children::Mapping(OpenMapping::default()), anchor_id, line)
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => self.on_end(),
            _ => Ok(()),
        }
    }

    fn on_scalar(
        &mut self,
        text: &str,
        is_plain: bool,
        anchor_id: usize,
        line: usize,
    ) -> Result<(), ErrorKind> {
        let size = TreeSize {
            nodes: 1,
            bytes: text.len(),
        };
        self.charge(size)?;
        let is_null = is_plain && matches!(text, "" | "~" | "null" | "Null" | "NULL");
        let value = if is_null && !self.expects_key() {
            YamlValue::Null
        } else {
            YamlValue::Scalar(text.into())
        };
        let node = YamlNode {
            line,
            value,
            is_plain,
        };
        let height = 0;
        self.attach(Subtree { node, size, height }, anchor_id)
    }

    fn on_alias(&mut self, anchor_id: usize, line: usize) -> Result<(), ErrorKind> {
        // The parser refuses unknown anchors, so a missing one is still open.
        let anchored = self.anchors.get(&anchor_id);
        let mut subtree = anchored.ok_or(ErrorKind::RecursiveAlias)?.clone();
        if self.open.len() + subtree.height > DEPTH_MAX {
            return Err(ErrorKind::TooDeep);
        }
        self.charge(subtree.size)?;
        subtree.node.line = line;
        self.attach(subtree, NO_ANCHOR)
    }

    fn on_start(
        &mut self,
        children: Children,
        anchor_id: usize,
        line: usize,
    ) -> Result<(), ErrorKind> {
        if self.open.len() == DEPTH_MAX {
            return Err(ErrorKind::TooDeep);
        }
        self.open.push(OpenCollection {
            line,
            anchor_id,
            start: self.size,
            height: 1,
            children,
        });
        self.charge(TreeSize { nodes: 1, bytes: 0 })
    }

    fn on_end(&mut self) -> Result<(), ErrorKind> {
        let Some(collection) = self.open.pop() else {
            return Ok(());
        };
        let value = match collection.children {
            Children::Sequence(items) => YamlValue::Sequence(items.into()),
            Children::Mapping(mapping) => {
                // Nested merges copy the same entries at each level.
                let nodes = mapping.merged.len();
                self.charge(TreeSize { nodes, bytes: 0 })?;
                mapping.finish()
            }
        };
        let subtree = Subtree {
            node: YamlNode {
                line: collection.line,
                value,
                is_plain: false,
            },
            size: TreeSize {
                nodes: self.size.nodes - collection.start.nodes,
                bytes: self.size.bytes - collection.start.bytes,
            },
            height: collection.height,
        };
        self.attach(subtree, collection.anchor_id)
    }

    fn expects_key(&self) -> bool {
        let children = self.open.last().map(|parent| &parent.children);
        matches!(children, Some(Children::Mapping(mapping)) if mapping.pending_key.is_none())
    }

    fn charge(&mut self, size: TreeSize) -> Result<(), ErrorKind> {
        self.size.nodes += size.nodes;
        self.size.bytes += size.bytes;
        if self.size.nodes > NODES_MAX {
            return Err(ErrorKind::TooManyNodes);
        }
        if self.size.bytes > TEXT_BYTES_MAX {
            return Err(ErrorKind::TooMuchText);
        }
        Ok(())
    }

    /// Adds a complete node to the innermost collection, or makes it the root.
    fn attach(&mut self, subtree: Subtree, anchor_id: usize) -> Result<(), ErrorKind> {
        if anchor_id != NO_ANCHOR {
            self.anchors.insert(anchor_id, subtree.clone());
        }
        let Some(parent) = self.open.last_mut() else {
            self.root = Some(subtree.node);
            return Ok(());
        };
        parent.height = parent.height.max(subtree.height + 1);
        match &mut parent.children {
            Children::Sequence(items) => items.push(subtree.node),
            Children::Mapping(mapping) => mapping.push(subtree.node)?,
        }
        Ok(())
    }
}

impl OpenMapping {
    /// Takes keys and values in turn.
    fn push(&mut self, node: YamlNode) -> Result<(), ErrorKind> {
        match self.pending_key.take() {
            None => self.push_key(node)?,
            Some((key, _)) if &*key == MERGE_KEY => self.merge(&node)?,
            Some((key, line)) => self.entries.push(YamlEntry { key, line, node }),
        }
        Ok(())
    }

    fn push_key(&mut self, node: YamlNode) -> Result<(), ErrorKind> {
        let YamlValue::Scalar(key) = node.value else {
            return Err(ErrorKind::ComplexKey);
        };
        if !self.keys.insert(key.clone()) {
            return Err(ErrorKind::DuplicateKey);
        }
        self.pending_key = Some((key, node.line));
        Ok(())
    }

    fn merge(&mut self, node: &YamlNode) -> Result<(), ErrorKind> {
        let sources = match &node.value {
            YamlValue::Sequence(items) => &items[..],
            _ => core::slice::from_ref(node),
        };
        for source in sources {
            let YamlValue::Mapping(entries) = &source.value else {
                return Err(ErrorKind::InvalidMerge);
            };
            self.merged.extend_from_slice(entries);
        }
        Ok(())
    }

    /// The mapping's own keys override merged ones, and earlier merged keys override later ones.
    fn finish(mut self) -> YamlValue {
        for entry in self.merged {
            if self.keys.insert(entry.key.clone()) {
                self.entries.push(entry);
            }
        }
        YamlValue::Mapping(self.entries.into())
    }
}
