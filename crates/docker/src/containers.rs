//! Creating, updating, listing and inspecting containers.
//!
//! A field of `Config` or `HostConfig` is read into a field of a `ServiceSpec`, and inspect writes it from there. The
//! client's own *spelling* is kept only for a value that would come back differently, or that has no effect.

mod config;
mod fields;
mod labels;
mod list;
#[cfg(test)]
mod tests;
mod values;

pub use config::{ContainerConfig, check_platform};
pub use labels::{COMPOSE_LABEL_PREFIX, PROJECT_LABEL, generated_name, merged_labels};
pub use list::{LIST_FILTERS, check_filters, is_listed, status_text};
