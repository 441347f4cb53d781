//! Tracks dirty rectangles, for displays that need an explicit flush.

/// A rectangle inside of the display.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Rectangle {
    pub x: usize,
    pub y: usize,
    pub width: usize,
    pub height: usize,
}

/// The bounding boxes of the changes in the panel and in the text.
///
/// There are two because they change independently: a ticking clock in the panel would
/// otherwise enlarge the box of every typed character to the whole screen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DirtyRectangles {
    panel: Option<Rectangle>,
    text: Option<Rectangle>,
}

impl Rectangle {
    /// The bounding box of both.
    fn joined(self, other: Self) -> Self {
        let (x, y) = (self.x.min(other.x), self.y.min(other.y));
        let right = (self.x + self.width).max(other.x + other.width);
        let bottom = (self.y + self.height).max(other.y + other.height);
        Self {
            x,
            y,
            width: right - x,
            height: bottom - y,
        }
    }
}

impl DirtyRectangles {
    pub(crate) fn add(&mut self, is_panel: bool, rectangle: Rectangle) {
        if rectangle.width == 0 || rectangle.height == 0 {
            return;
        }
        let bounds = match is_panel {
            true => &mut self.panel,
            false => &mut self.text,
        };
        *bounds = Some(match *bounds {
            Some(before) => before.joined(rectangle),
            None => rectangle,
        });
    }

    pub(crate) fn add_all(&mut self, width: usize, height: usize) {
        let all = Rectangle {
            x: 0,
            y: 0,
            width,
            height,
        };
        self.add(false, all);
    }

    pub const fn is_empty(&self) -> bool {
        self.panel.is_none() && self.text.is_none()
    }

    pub fn rectangles(&self) -> impl Iterator<Item = Rectangle> {
        [self.panel, self.text].into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn rectangle(x: usize, y: usize, width: usize, height: usize) -> Rectangle {
        Rectangle {
            x,
            y,
            width,
            height,
        }
    }

    #[test]
    fn the_panel_and_the_text_are_tracked_separately() {
        let mut dirty = DirtyRectangles::default();
        assert!(dirty.is_empty());
        dirty.add(true, rectangle(0, 0, 10, 5));
        dirty.add(false, rectangle(5, 50, 10, 10));
        dirty.add(false, rectangle(1, 70, 2, 10));
        dirty.add(false, rectangle(1, 900, 0, 10));
        let all: std::vec::Vec<_> = dirty.rectangles().collect();
        assert_eq!(all, [rectangle(0, 0, 10, 5), rectangle(1, 50, 14, 30)]);
    }
}
