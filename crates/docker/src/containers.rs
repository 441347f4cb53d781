//! Creating, updating, listing and inspecting containers.
//!
//! A field of `Config` or `HostConfig` becomes an option of `schedule run`, and inspect reads it back from that option.
//! An annotation keeps only a value that would come back in another spelling, or that has no option.

mod config;
mod fields;
mod formats;
mod labels;
mod list;
#[cfg(test)]
mod tests;

pub use config::{ContainerConfig, RunOption, check_platform};
pub use labels::{
    COMPOSE_LABEL_PREFIX, PROJECT_LABEL, generated_name, label_options, merged_labels,
    metrics_option,
};
pub use list::{LIST_FILTERS, check_filters, is_listed, status_text};
