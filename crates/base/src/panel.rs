//! The contents of a display's status panel.

use crate::fixed::Text;

/// The number of items in a panel, shown from left to right.
pub const PANEL_ITEMS: usize = 6;
const VALUE_MAX: usize = 40;

/// A labelled value; `None` is shown as unknown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PanelItem {
    pub label: &'static str,
    pub value: Option<Text<VALUE_MAX>>,
}

pub type PanelItems = [PanelItem; PANEL_ITEMS];
