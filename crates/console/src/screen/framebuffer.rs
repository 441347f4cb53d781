//! The frame buffer. Write-only: reading it is very slow on real hardware.

use super::painter::Rgb;

/// The smallest usable size.
const WIDTH_MIN: usize = 160;
const HEIGHT_MIN: usize = 100;

pub(crate) const PIXEL_BYTES_MAX: usize = 4;

/// The geometry that the boot loader reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FramebufferGeometry {
    pub width: usize,
    pub height: usize,
    /// The distance between the starts of two consecutive lines, in pixels.
    pub stride: usize,
    pub bytes_per_pixel: usize,
    pub format: PixelFormat,
}

/// Why a display cannot be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FramebufferError {
    PixelSize,
    Stride,
    TooSmall,
    MemoryTooShort,
}

impl FramebufferError {
    pub const fn reason(self) -> &'static str {
        match self {
            Self::PixelSize => {
                "unsupported pixel size (not 1 to 4 bytes); choose another video mode in the firmware"
            }
            Self::Stride => {
                "invalid frame buffer: lines are shorter than the width; choose another video mode in the firmware"
            }
            Self::TooSmall => {
                "the resolution is below 160 x 100; choose another video mode in the firmware"
            }
            Self::MemoryTooShort => {
                "the frame buffer is smaller than the resolution needs; choose another video mode in the firmware"
            }
        }
    }
}

pub struct Framebuffer<M = &'static mut [u8]> {
    geometry: FramebufferGeometry,
    memory: M,
}

impl<M: AsMut<[u8]>> Framebuffer<M> {
    /// Creates a frame buffer, after checking that `geometry` is valid and fits into `memory`.
    pub fn new(geometry: FramebufferGeometry, memory: M) -> Result<Self, FramebufferError> {
        Self::try_new(geometry, memory).map_err(|(error, _)| error)
    }

    /// Like `new`, but hands the memory back on failure.
    pub fn try_new(
        geometry: FramebufferGeometry,
        mut memory: M,
    ) -> Result<Self, (FramebufferError, M)> {
        match check(&geometry, memory.as_mut().len()) {
            Ok(()) => Ok(Self { geometry, memory }),
            Err(error) => Err((error, memory)),
        }
    }

    pub(crate) fn into_memory(self) -> M {
        self.memory
    }

    pub(crate) fn geometry(&self) -> &FramebufferGeometry {
        &self.geometry
    }

    pub(crate) fn encode(&self, colour: Rgb) -> Pixel {
        let geometry = &self.geometry;
        geometry.format.encode(geometry.bytes_per_pixel, colour)
    }

    /// Writes encoded pixels to a line, clipped to the picture.
    pub(crate) fn write_run(&mut self, x: usize, y: usize, pixels: &[u8]) {
        let FramebufferGeometry {
            width,
            height,
            stride,
            bytes_per_pixel,
            ..
        } = self.geometry;
        if x >= width || y >= height {
            return;
        }
        let length = pixels.len().min((width - x) * bytes_per_pixel);
        let start = (y * stride + x) * bytes_per_pixel;
        self.memory.as_mut()[start..start + length].copy_from_slice(&pixels[..length]);
    }

    /// Fills a rectangle, clipped to the picture.
    pub(crate) fn fill(&mut self, x: usize, y: usize, width: usize, height: usize, colour: Rgb) {
        const RUN_PIXELS: usize = 64;
        let bytes_per_pixel = self.geometry.bytes_per_pixel;
        let pixel = self.encode(colour);
        let mut run = [0; RUN_PIXELS * PIXEL_BYTES_MAX];
        for slot in run.chunks_exact_mut(bytes_per_pixel) {
            slot.copy_from_slice(&pixel[..bytes_per_pixel]);
        }
        let right = x.saturating_add(width).min(self.geometry.width);
        let bottom = y.saturating_add(height).min(self.geometry.height);
        for line in y..bottom {
            for start in (x..right).step_by(RUN_PIXELS) {
                let pixels = (right - start).min(RUN_PIXELS);
                self.write_run(start, line, &run[..pixels * bytes_per_pixel]);
            }
        }
    }
}

/// Checks that the picture fits into `length` bytes.
fn check(geometry: &FramebufferGeometry, length: usize) -> Result<(), FramebufferError> {
    if !(1..=PIXEL_BYTES_MAX).contains(&geometry.bytes_per_pixel) {
        return Err(FramebufferError::PixelSize);
    }
    if geometry.width < WIDTH_MIN || geometry.height < HEIGHT_MIN {
        return Err(FramebufferError::TooSmall);
    }
    if geometry.stride < geometry.width {
        return Err(FramebufferError::Stride);
    }
    let bytes = geometry
        .stride
        .checked_mul(geometry.height - 1)
        .and_then(|pixels| pixels.checked_add(geometry.width))
        .and_then(|pixels| pixels.checked_mul(geometry.bytes_per_pixel));
    match bytes {
        Some(bytes) if bytes <= length => Ok(()),
        _ => Err(FramebufferError::MemoryTooShort),
    }
}

#[cfg(test)]
impl Framebuffer<alloc::vec::Vec<u8>> {
    pub fn memory(&self) -> &[u8] {
        &self.memory
    }
}

/// The layout of a pixel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PixelFormat {
    /// Red in the lowest byte, then green, then blue.
    Rgb,
    /// Blue in the lowest byte, then green, then red.
    Bgr,
    /// Greyscale.
    U8,
    /// A custom layout, described by the position of each colour's lowest bit.
    Unknown {
        red_position: u8,
        green_position: u8,
        blue_position: u8,
    },
}

/// A pixel's bytes in memory order; those beyond the format's size are unused.
pub(crate) type Pixel = [u8; PIXEL_BYTES_MAX];

impl PixelFormat {
    pub(crate) fn encode(self, bytes_per_pixel: usize, colour: Rgb) -> Pixel {
        let (red, green, blue) = match self {
            Self::U8 => return [colour.grey(); PIXEL_BYTES_MAX],
            Self::Rgb if bytes_per_pixel == 2 => (0, 5, 11),
            Self::Bgr if bytes_per_pixel == 2 => (11, 5, 0),
            Self::Rgb => (0, 8, 16),
            Self::Bgr => (16, 8, 0),
            Self::Unknown {
                red_position,
                green_position,
                blue_position,
            } => (red_position, green_position, blue_position),
        };
        match bytes_per_pixel {
            1 => [colour.grey(); PIXEL_BYTES_MAX],
            2 => sixteen_bits(colour, red, green, blue),
            _ => (at(colour.0, red) | at(colour.1, green) | at(colour.2, blue)).to_le_bytes(),
        }
    }
}

/// Encodes a 16-bit pixel. Each colour gets five bits, except that green gets six if there is room.
fn sixteen_bits(colour: Rgb, red: u8, green: u8, blue: u8) -> Pixel {
    let next_above_green = [red, blue, 16].into_iter().filter(|&bit| bit > green).min();
    let green_bits = match next_above_green {
        Some(next) if next - green < 6 => 5,
        _ => 6,
    };
    let value =
        at(colour.0 >> 3, red) | at(colour.1 >> (8 - green_bits), green) | at(colour.2 >> 3, blue);
    value.to_le_bytes()
}

/// Shifts a value to its bit position. The value is ignored if the position is outside the pixel.
fn at(value: u8, position: u8) -> u32 {
    u32::from(value)
        .checked_shl(u32::from(position))
        .unwrap_or(0)
}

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
/// The panel and the text have separate boxes because they change independently. With one box, the clock in the panel
/// would enlarge the area of every typed character to the whole screen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DirtyRectangles {
    panel: Option<Rectangle>,
    text: Option<Rectangle>,
}

impl Rectangle {
    pub(crate) const fn new(x: usize, y: usize, width: usize, height: usize) -> Self {
        Self {
            x,
            y,
            width,
            height,
        }
    }

    /// Returns the smallest rectangle that contains both rectangles.
    fn joined(self, other: Self) -> Self {
        let x = self.x.min(other.x);
        let y = self.y.min(other.y);
        let right = (self.x + self.width).max(other.x + other.width);
        let bottom = (self.y + self.height).max(other.y + other.height);
        Self::new(x, y, right - x, bottom - y)
    }
}

impl DirtyRectangles {
    pub(crate) fn add(&mut self, is_panel: bool, rectangle: Rectangle) {
        if rectangle.width == 0 || rectangle.height == 0 {
            return;
        }
        let bounds = if is_panel {
            &mut self.panel
        } else {
            &mut self.text
        };
        *bounds = Some(bounds.map_or(rectangle, |before| before.joined(rectangle)));
    }

    pub(crate) fn add_all(&mut self, width: usize, height: usize) {
        self.add(false, Rectangle::new(0, 0, width, height));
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
    use alloc::vec;

    const SMALL: FramebufferGeometry = FramebufferGeometry {
        width: 160,
        height: 100,
        stride: 163,
        bytes_per_pixel: 3,
        format: PixelFormat::Rgb,
    };

    const ORANGE: Rgb = Rgb(0xff, 0x80, 0x08);

    fn error(geometry: FramebufferGeometry, bytes: usize) -> Option<FramebufferError> {
        Framebuffer::new(geometry, vec![0; bytes]).err()
    }

    #[test]
    fn the_last_line_needs_no_padding() {
        let bytes = (163 * 99 + 160) * 3;
        assert_eq!(error(SMALL, bytes), None);
        assert_eq!(
            error(SMALL, bytes - 1),
            Some(FramebufferError::MemoryTooShort)
        );
    }

    #[test]
    fn an_impossible_display_is_refused_with_its_reason() {
        use FramebufferError::*;
        let refused = |change: fn(&mut FramebufferGeometry)| {
            let mut geometry = SMALL;
            change(&mut geometry);
            error(geometry, 1 << 20)
        };
        assert_eq!(refused(|it| it.bytes_per_pixel = 0), Some(PixelSize));
        assert_eq!(refused(|it| it.stride = 159), Some(Stride));
        assert_eq!(refused(|it| it.width = 8), Some(TooSmall));
        let overflowing = refused(|it| {
            it.stride = usize::MAX;
            it.height = usize::MAX;
        });
        assert_eq!(overflowing, Some(MemoryTooShort));
    }

    #[test]
    fn padding_and_clipped_pixels_are_never_written() {
        let mut memory = vec![0xa5; (163 * 99 + 160) * 3];
        let Ok(mut framebuffer) = Framebuffer::new(SMALL, memory.as_mut_slice()) else {
            panic!("the geometry is right");
        };
        framebuffer.fill(100, 50, 500, 500, Rgb(1, 2, 3));
        framebuffer.fill(170, 0, 1, 1, Rgb(1, 2, 3));
        for (pixel, bytes) in memory.chunks(3).enumerate() {
            let x = pixel % 163;
            let y = pixel / 163;
            let is_inside = (100..160).contains(&x) && y >= 50;
            let expected = if is_inside { [1, 2, 3] } else { [0xa5; 3] };
            assert_eq!(bytes, expected, "at {x}, {y}");
        }
    }

    #[test]
    fn each_format_encodes_each_colour_at_its_position() {
        assert_eq!(PixelFormat::Rgb.encode(4, ORANGE), [0xff, 0x80, 0x08, 0]);
        assert_eq!(PixelFormat::Bgr.encode(3, ORANGE), [0x08, 0x80, 0xff, 0]);
        assert_eq!(PixelFormat::U8.encode(1, Rgb(255, 255, 255))[0], 255);
        let swapped = PixelFormat::Unknown {
            red_position: 8,
            green_position: 16,
            blue_position: 24,
        };
        assert_eq!(swapped.encode(4, ORANGE), [0, 0xff, 0x80, 0x08]);
    }

    #[test]
    fn two_bytes_hold_565_or_555() {
        let value = |pixel: Pixel| u16::from_le_bytes([pixel[0], pixel[1]]);
        let sixteen = PixelFormat::Bgr.encode(2, ORANGE);
        assert_eq!(value(sixteen), 31 << 11 | 32 << 5 | 1);
        let fifteen = PixelFormat::Unknown {
            red_position: 10,
            green_position: 5,
            blue_position: 0,
        };
        assert_eq!(value(fifteen.encode(2, ORANGE)), 31 << 10 | 16 << 5 | 1);
    }

    #[test]
    fn a_position_outside_the_pixel_does_no_harm() {
        let absurd = PixelFormat::Unknown {
            red_position: 200,
            green_position: 255,
            blue_position: 0,
        };
        for bytes_per_pixel in 1..=4 {
            absurd.encode(bytes_per_pixel, ORANGE);
        }
    }

    #[test]
    fn the_panel_and_the_text_are_tracked_separately() {
        let mut dirty = DirtyRectangles::default();
        assert!(dirty.is_empty());
        dirty.add(true, Rectangle::new(0, 0, 10, 5));
        dirty.add(false, Rectangle::new(5, 50, 10, 10));
        dirty.add(false, Rectangle::new(1, 70, 2, 10));
        dirty.add(false, Rectangle::new(1, 900, 0, 10));
        let all: std::vec::Vec<_> = dirty.rectangles().collect();
        assert_eq!(
            all,
            [Rectangle::new(0, 0, 10, 5), Rectangle::new(1, 50, 14, 30)]
        );
    }
}
