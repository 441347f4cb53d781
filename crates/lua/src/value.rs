//! Values. Strings, tables and closures are handles into the heap of one run.

use crate::Native;

/// A double holds every integer up to this one.
const EXACT_MAX: i64 = 1 << 53;

/// A handle to a string. Equal strings can have different handles.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Str(pub(crate) usize);

/// A handle to a table.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Table(pub(crate) usize);

/// A handle to a function with its upvalues.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Closure(pub(crate) usize);

/// A Lua value. `==` compares handles; Lua's equality is [`crate::Lua::raw_equal`].
///
/// Scripts see only doubles, but the kernel computes those in software. So `From` makes every whole number up to 2^53
/// an `Int`. It also gives every NaN the same bits, on which processors differ. Make numbers only with `From`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[repr(u64)]
pub enum Value {
    #[default]
    Nil,
    Bool(bool),
    Int(i64),
    Float(f64),
    Str(Str),
    Table(Table),
    Closure(Closure),
    Native(&'static Native),
    /// `cjson.null`, the only userdata.
    Null,
}

impl Value {
    pub fn is_nil(self) -> bool {
        matches!(self, Self::Nil)
    }

    pub fn is_true(self) -> bool {
        !matches!(self, Self::Nil | Self::Bool(false))
    }

    pub fn is_function(self) -> bool {
        matches!(self, Self::Closure(_) | Self::Native(_))
    }

    pub fn as_f64(self) -> Option<f64> {
        match self {
            Self::Int(n) => Some(n as f64),
            Self::Float(x) => Some(x),
            _ => None,
        }
    }

    pub fn type_name(self) -> &'static str {
        match self {
            Self::Nil => "nil",
            Self::Bool(_) => "boolean",
            Self::Int(_) | Self::Float(_) => "number",
            Self::Str(_) => "string",
            Self::Table(_) => "table",
            Self::Closure(_) | Self::Native(_) => "function",
            Self::Null => "userdata",
        }
    }
}

impl From<f64> for Value {
    fn from(x: f64) -> Self {
        let n = (x as i64).clamp(-EXACT_MAX, EXACT_MAX);
        // Comparing bits keeps -0 a float.
        if (n as f64).to_bits() == x.to_bits() {
            Self::Int(n)
        } else if x.is_nan() {
            Self::Float(f64::from_bits(0x7ff8 << 48))
        } else {
            Self::Float(x)
        }
    }
}

impl From<i64> for Value {
    #[inline]
    fn from(n: i64) -> Self {
        if (-EXACT_MAX..=EXACT_MAX).contains(&n) {
            Self::Int(n)
        } else {
            (n as f64).into()
        }
    }
}

impl From<usize> for Value {
    fn from(n: usize) -> Self {
        i64::try_from(n).map_or_else(|_| (n as f64).into(), Self::from)
    }
}

macro_rules! value_from {
    ($($source:ty => $variant:ident),+) => {$(
        impl From<$source> for Value {
            fn from(value: $source) -> Self {
                Self::$variant(value.into())
            }
        }
    )+};
}
value_from!(bool => Bool, i32 => Int, u32 => Int, Str => Str, Table => Table);
