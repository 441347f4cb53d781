//! Replies in RESP2, as a client reads them.

use std::io::BufRead;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reply {
    Null,
    Text(String),
    Error(String),
    Array(Vec<Reply>),
}

impl Reply {
    pub fn read(input: &mut impl BufRead) -> Option<Self> {
        let mut line = String::new();
        input.read_line(&mut line).ok()?;
        Some(match line.strip_suffix("\r\n")?.split_at_checked(1)? {
            ("$" | "*", "-1") => Self::Null,
            ("-", text) => Self::Error(text.into()),
            ("*", count) => Self::Array(
                (0..count.parse().ok()?)
                    .map(|_: u32| Self::read(input))
                    .collect::<Option<_>>()?,
            ),
            ("$", length) => {
                let mut bytes = vec![0; length.parse::<usize>().ok()? + 2];
                input.read_exact(&mut bytes).ok()?;
                Self::Text(String::from_utf8_lossy(&bytes[..bytes.len() - 2]).into())
            }
            (_, text) => Self::Text(text.into()),
        })
    }

    /// The contents, flattened and separated by commas.
    pub fn text(&self) -> String {
        match self {
            Self::Null => String::new(),
            Self::Text(text) | Self::Error(text) => text.clone(),
            Self::Array(all) => all.iter().map(Self::text).collect::<Vec<_>>().join(","),
        }
    }

    pub fn numbers(&self) -> Vec<i64> {
        self.text()
            .split(',')
            .filter_map(|it| it.parse().ok())
            .collect()
    }
}
