//! Takes settings from cloud-init's NoCloud disk, before anything uses them.

#[cfg(target_os = "none")]
mod fetch;
pub mod settings;
#[cfg(test)]
mod tests;
pub mod volume;

#[cfg(target_os = "none")]
pub(super) use fetch::read_cloud_settings;
