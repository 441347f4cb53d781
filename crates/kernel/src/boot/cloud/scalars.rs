//! Collects the scalars of YAML or JSON with their paths, such as `peers/0`.
//!
//! Unsupported syntax is skipped, because most of a cloud-config is meant for other software. So are scalars with a
//! path longer than `PATH_BYTES_MAX`, or after the first `SCALARS_MAX`.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::convert::Infallible;
use rayos_base::yaml::{self, YamlEvent, YamlSegment};

const PATH_BYTES_MAX: usize = 128;
const SCALARS_MAX: usize = 2048;

pub type Scalars<'a> = Vec<(String, &'a str)>;

pub fn scalars(text: &str) -> Scalars<'_> {
    let mut found = Scalars::new();
    let Ok(()) = yaml::scan::<Infallible>(text, |path, event| {
        if let YamlEvent::Scalar(value) = event
            && found.len() < SCALARS_MAX
        {
            let path = path
                .iter()
                .fold(String::new(), |path, segment| match segment {
                    YamlSegment::Key(key) => join(&path, key),
                    YamlSegment::Index(index) => join(&path, &index.to_string()),
                });
            found.push((path, value));
        }
        Ok(())
    });
    found
}

fn join(path: &str, key: &str) -> String {
    match path {
        _ if path.len() + key.len() >= PATH_BYTES_MAX => "?".into(),
        "" => key.into(),
        _ => format!("{path}/{key}"),
    }
}
