//! Settings as pairs of an option and its literal value, for the Docker API.

use super::docker_syntax::quote_variable;
use super::settings::{ContainerOptions, ContainerSettings};
use super::{as_strs, deploy_key, group_options};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_docker::containers::RunOption;

/// Removes the scheduler's options, such as `--node`, and returns them as keys and values of a Compose `deploy`
/// section.
pub(crate) fn take_placement(options: &mut Vec<RunOption>) -> Vec<(String, String)> {
    let mut placement = Vec::new();
    for (option, value) in core::mem::take(options) {
        match deploy_key(&option) {
            Some(key) => placement.push((key, value)),
            None => options.push((option, value)),
        }
    }
    placement
}

impl ContainerSettings {
    pub(crate) fn apply_run_options(
        &mut self,
        options: &[RunOption],
        allowed: ContainerOptions,
    ) -> Result<(), Failure> {
        for (option, value) in options {
            match option.as_str() {
                _ if !allowed.contains(option) => {
                    return Err(Failure::malformed(format_args!(
                        "cannot change {option}; create the container again"
                    )));
                }
                "--" => self.arguments.push(value.clone()),
                "--env" if let Some((name, text)) = value.split_once('=') => {
                    self.apply_option(option, Some(&quote_variable(name, text)), allowed)?;
                }
                _ if ContainerOptions::is_flag(option) => {
                    self.apply_option(option, None, allowed)?
                }
                _ => self.apply_option(option, Some(value), allowed)?,
            }
        }
        Ok(())
    }

    pub(crate) fn run_options(&self) -> Vec<RunOption> {
        let mut options: Vec<RunOption> = Vec::new();
        let words = self.to_arguments();
        for group in group_options(&as_strs(&words)) {
            if !matches!(group[0], "--" | "--env") {
                options.push((group[0].into(), group[1..].concat()));
            }
        }
        options.extend(self.variables().into_iter().map(|it| ("--env".into(), it)));
        options.extend(self.arguments.iter().map(|it| ("--".into(), it.clone())));
        options
    }

    /// Fails if a Linux image has an option that only WebAssembly programs take, or the other way round.
    pub(crate) fn check_image_kind(&self, is_linux: bool) -> Result<(), Failure> {
        if is_linux && self.is_handler {
            return Err(Failure::malformed(format_args!(
                "--handler is for WebAssembly modules"
            )));
        }
        if !is_linux && let Some(option) = self.linux_only_option() {
            return Err(Failure::malformed(format_args!(
                "{option} is for Linux images"
            )));
        }
        Ok(())
    }
}
