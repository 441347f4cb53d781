//! Pulls the images of a Compose file concurrently.
//!
//! Limits: one command runs at most `PULLS_MAX` pulls at a time.

use super::catalog::find_within_limits;
use super::layers::POLL_INTERVAL;
use super::pull::pull_by_name;
use super::{IMAGE_TIMEOUT, Image};
use crate::subsystem::{ConfigChange, Failure, TaskContext};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::oneshot::Receiver;
use rayos_base::subject::Subject;
use rayos_fat::files::is_program_file;

const PULLS_MAX: usize = 3;

/// The result of each pull, by the image's name in the Compose file.
#[derive(Default)]
pub(crate) struct PulledImages(Vec<(String, Result<Image, Failure>)>);

struct RunningPull {
    name: String,
    task: Receiver<Result<Image, Failure>>,
}

impl PulledImages {
    /// Pulls each image in `names` that the cluster lacks. An image that is also in `always` is pulled even if the
    /// cluster has it.
    ///
    /// After a pull has failed, no further pull starts. The failure is returned as an error only for an image in
    /// `always`. For any other image, `get` returns it.
    pub(crate) async fn pull(
        cx: &mut TaskContext,
        subject: Subject,
        change: &ConfigChange,
        names: &[&str],
        always: &[String],
    ) -> Result<Self, Failure> {
        let mut pulled = Self::default();
        let mut running = Vec::new();
        for (index, name) in names.iter().enumerate() {
            if is_program_file(name) || super::is_runtime(name) || names[..index].contains(name) {
                continue;
            }

            // Yield before each image, because `find_within_limits` can be slow: for a user who is restricted to some
            // projects, it reads all services and images.
            cx.yield_now().await;
            let may_pull =
                cx.with(|kernel, _| matches!(find_within_limits(kernel, subject, name), Ok(None)));
            if !may_pull {
                continue;
            }

            let known = cx.with(|kernel, _| super::find(kernel.config.current(), name));
            if let Some(image) = known
                && always.iter().all(|it| it.as_str() != *name)
            {
                pulled.0.push((String::from(*name), Ok(image)));
                continue;
            }

            if running.len() == PULLS_MAX {
                pulled.join_next(cx, &mut running).await;
            }
            if pulled.0.iter().any(|(_, result)| result.is_err()) {
                continue;
            }

            let source = String::from(*name);
            let change = change.clone();
            let task = cx.start_subtask(IMAGE_TIMEOUT, async move |mut cx: TaskContext| {
                pull_by_name(&mut cx, subject, &change, &source).await
            });
            let name = String::from(*name);
            running.push(RunningPull { name, task });
        }

        while !running.is_empty() {
            pulled.join_next(cx, &mut running).await;
        }
        for name in always {
            pulled.get(name).transpose()?;
        }
        Ok(pulled)
    }

    async fn join_next(&mut self, cx: &mut TaskContext, running: &mut Vec<RunningPull>) {
        loop {
            for (index, pull) in running.iter().enumerate() {
                if let Some(result) = pull.task.try_recv() {
                    let result = result.unwrap_or_else(|cancelled| Err(cancelled.into()));
                    self.0.push((running.remove(index).name, result));
                    return;
                }
            }
            cx.sleep(POLL_INTERVAL).await;
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<Result<Image, Failure>> {
        let (_, result) = self.0.iter().find(|(it, _)| it == name)?;
        Some(result.as_ref().cloned().map_err(|why| Failure {
            verdict: why.verdict,
            text: why.text.clone(),
        }))
    }
}
