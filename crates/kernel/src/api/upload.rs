//! Files by HTTP: uploads of images and secrets, and images for other nodes.

use super::line;
use super::service::{Api, ApiResult, reject};
use super::worker::ApiWorker;
use crate::subsystem::OCTET_STREAM;
use crate::workloads::containers::{MANIFEST, SECRET_BYTES_MAX};
use alloc::format;
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_http::{Framing, HttpAction, HttpRequest, JSON, StatusCode};

const NO_FILE: &str = "no file came with the request; use curl -T FILE";
const TOO_LONG: &str =
    "the file is larger than 8 MiB, or than 1/64 of the node's memory; give the node more memory";
const NO_MEMORY: &str = "no memory for the file; try again later";
const SECRET_TOO_LONG: &str = "the secret is larger than 4 KiB";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum UploadKind {
    Image,
    Secret,
}

impl Api {
    /// Assigns a worker to receive the file and then run the command that stores it.
    pub(super) fn store(
        &mut self,
        now: Instant,
        upload: UploadKind,
        name: &str,
        request: &HttpRequest<'_>,
    ) -> ApiResult {
        let caller = self.caller_of(now, request)?;
        let Framing::Length(length) = request.head.framing else {
            return Err(reject(StatusCode::LENGTH_REQUIRED, NO_FILE));
        };
        let (command, bytes_max, too_long) = match upload {
            UploadKind::Image => ("containers/receive", self.file_bytes_max, TOO_LONG),
            UploadKind::Secret => (
                "containers/secrets/receive",
                SECRET_BYTES_MAX,
                SECRET_TOO_LONG,
            ),
        };
        if length > bytes_max {
            return Err(reject(StatusCode::CONTENT_TOO_LARGE, too_long));
        }
        // Uploads can take arbitrarily long, so one worker is reserved for commands.
        let uploads = self.workers.iter().filter(|it| it.is_receiving()).count();
        let free = self.workers.iter().position(ApiWorker::is_free);
        let Some(index) = free.filter(|_| uploads + 1 < self.workers.len()) else {
            return Err(HttpAction::Wait);
        };
        let name = name.replace('/', "%2F");
        let line = line::build(&format!("{command}/{name}/{index}"), &[])?;
        // An unauthorised sender gets no buffer. Its command still runs, so that the gate denies and records it.
        let is_buffered = upload == UploadKind::Secret || self.may_store_images;
        if !self.workers[index].expect_file(length, is_buffered) {
            return Err(reject(StatusCode::UNAVAILABLE, NO_MEMORY));
        }
        Ok(self.begin(now, &line, caller, JSON))
    }

    /// The part of the OCI distribution protocol that `containers pull` needs.
    pub(super) fn serve_image(
        &mut self,
        now: Instant,
        path: &str,
        request: &HttpRequest<'_>,
    ) -> ApiResult {
        let caller = self.caller_of(now, request)?;
        // Serve one request at a time, so that a file cannot be sent to the wrong client.
        if self
            .workers
            .iter()
            .any(|it| it.awaited_path.as_deref() == Some(path))
        {
            return Err(HttpAction::Wait);
        }
        let line = line::build("containers/serve", path.as_bytes())?;
        let reply = self.begin(now, &line, caller, JSON);
        if let HttpAction::Job(index) = reply {
            self.workers[index].awaited_path = Some(path.into());
        }
        Ok(reply)
    }

    /// Passes the file read by `containers serve` to the request for `path`, if it is still waiting.
    pub fn on_served(&mut self, path: &str, bytes: Vec<u8>) {
        let content_type = if path.contains("/manifests/") {
            MANIFEST
        } else {
            OCTET_STREAM
        };
        let mut workers = self.workers.iter_mut();
        if let Some(worker) = workers.find(|it| it.awaited_path.as_deref() == Some(path)) {
            worker.attach(content_type, bytes);
        }
    }

    /// Takes the fully received files, each with its worker's index.
    pub fn take_files(&mut self) -> impl Iterator<Item = (usize, Vec<u8>)> {
        let workers = self.workers.iter_mut().enumerate();
        workers.filter_map(|(index, worker)| Some((index, worker.take_file()?)))
    }

    pub fn is_busy(&self, worker: usize) -> bool {
        self.workers.get(worker).is_some_and(ApiWorker::is_busy)
    }
}
