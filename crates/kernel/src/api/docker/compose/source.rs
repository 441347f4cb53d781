//! Reads a Compose file and the files beside it, with the caller's rights.
//!
//! The files are in one of two places: a *project's directory*, which is a volume that holds the files of one Compose
//! project, or the *exchange partition*, which is the node's FAT partition. A Compose file that is read from the
//! standard input has no files beside it.

use super::PreparedService;
use crate::storage::commands::files;
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::volumes::directory::client::{PROJECTS_PATH, ProjectFile};
use crate::workloads::volumes::directory::server::is_local;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::sorted::SortedSet;
use rayos_compose::{ComposeInput, NeededFiles, load};
use rayos_docker::compose::{ComposeRequests, Translation};
use rayos_fat::files::FileAction;
use rayos_init_protocol::files::PathError;
use rayos_service_spec::project::ProjectName;

/// The maximum size of a Compose file together with the files that it names.
const FILES_BYTES_MAX: usize = 256 << 10;
/// The maximum total size of the error messages that are shown for a file. The command can also run through the HTTP
/// API, which must buffer the whole output of a failed command before it chooses the HTTP status.
const ERRORS_BYTES_MAX: usize = 6 << 10;

pub(super) struct ComposeSource {
    pub path: String,
    pub profiles: Option<String>,
    /// The project's name, which overrides the one in the file.
    pub name: Option<String>,
}

impl ComposeSource {
    pub(super) async fn read(&self, cx: &mut TaskContext) -> Result<ComposeRequests, Failure> {
        let path = self.path.as_str();
        let mut in_project = project_file(path)?;
        let bytes = match &mut in_project {
            Some(file) => {
                let result = file.read_to_end(cx, FILES_BYTES_MAX).await;
                result.map_err(|error| file.failure(&error))?
            }
            None => files::read_file(cx, path, FILES_BYTES_MAX).await?,
        };
        let text = String::from_utf8(bytes).map_err(|_| format!("{path}: not a text file"))?;

        let mut input = input_of(path, &text);
        input.name = self.name.as_deref();
        input.profiles = self.profiles.as_deref();
        if let Some(file) = &in_project {
            input.default_name = Some(file.project.to_string());
            input.shares_directory = false;
        }

        let mut bytes_left = FILES_BYTES_MAX - text.len();
        let (mut project, errors) = loop {
            let names = match load(&input) {
                Ok(loaded) => break loaded,
                Err(NeededFiles(names)) => names,
            };
            for name in names {
                let file = self.read_beside(cx, &name, bytes_left).await?;
                bytes_left -= file.as_ref().map_or(0, Vec::len);
                input.files.insert(name, file);
            }
        };

        if !project.unset_variables.is_empty() {
            let names = Vec::from_iter(project.unset_variables.iter().cloned()).join(", ");
            cx.print_line(format_args!(
                "warning: these variables are empty, because .env does not set them: {names}"
            ));
        }

        cx.yield_now().await;
        let name = project.name.as_ref().map_or("", |it| it.value.as_str());
        let working_directory = format!("{PROJECTS_PATH}{name}");
        let mut translation = match Translation::new(&mut project, errors, &working_directory) {
            Ok(translation) => Box::new(translation),
            Err(errors) => return Err(report(cx, path, &errors.messages())),
        };

        cx.yield_now().await;
        while translation.step() {
            cx.yield_now().await;
        }
        let requests = translation.finish();
        requests.map_err(|errors| report(cx, path, &errors.messages()))
    }

    fn path_beside(&self, name: &str) -> String {
        let directory = self.path.rsplit_once('/').map_or("", |it| it.0);
        format!("{directory}/{name}")
    }

    async fn read_beside(
        &self,
        cx: &mut TaskContext,
        name: &str,
        bytes_max: usize,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let path = self.path_beside(name);
        if self.path.starts_with(PROJECTS_PATH)
            && let Some(mut file) = project_file(&path)?
        {
            return match file.read_to_end(cx, bytes_max).await {
                Ok(bytes) => Ok(Some(bytes)),
                Err(PathError::NotFound) => Ok(None),
                Err(error) => Err(file.failure(&error)),
            };
        }
        if self.path == files::STDIN || !exists(cx, &path).await? {
            return Ok(None);
        }
        files::read_file(cx, &path, bytes_max).await.map(Some)
    }

    /// Checks that the containers will see the sources of their bind mounts. A source such as `./html` is always taken
    /// from the directory of the project `name`, even if the Compose file is somewhere else. So this fails if the user
    /// seems to expect the files beside such a Compose file to be mounted.
    pub(super) async fn check_binds(
        &self,
        cx: &mut TaskContext,
        name: &ProjectName,
        services: &[PreparedService],
    ) -> Result<(), Failure> {
        let all = services.iter().flat_map(|it| &it.bind_sources);
        let sources = SortedSet::from_iter(all.map(String::as_str));
        if sources.is_empty() {
            return Ok(());
        }

        if cx.with(|kernel, _| is_local(kernel, name)) {
            return Err(format!("{PROJECTS_PATH}{name} is local to this node, so the cluster's containers cannot mount it; choose another name for the project").into());
        }

        let origin = format!("bind mounts come from {PROJECTS_PATH}{name}");
        if let Some(file) = project_file(&self.path)? {
            if file.project != *name || file.path.contains('/') {
                return Err(format!(
                    "the project's name is {name}, so {origin}; put the file and its folders there"
                )
                .into());
            }
        } else if self.path == files::STDIN {
            cx.print_line(format_args!("note: {origin}, where a missing one starts empty; scp or cargo xtask deploy copies files there"));
        } else {
            for source in sources {
                // Ignore errors: a path that is not a valid name on the exchange partition cannot exist there.
                if exists(cx, &self.path_beside(source)).await == Ok(true) {
                    return Err(format!("./{source} is on the exchange partition, but {origin}; copy the folder there with scp -r and apply that, or use cargo xtask deploy").into());
                }
            }
        }
        Ok(())
    }
}

fn input_of<'a>(path: &str, text: &'a str) -> ComposeInput<'a> {
    let mut input = ComposeInput::new(text, ProjectName::from_path(path).map(|it| it.to_string()));
    let file = path.rsplit('/').next().unwrap_or(path).to_ascii_lowercase();
    input.shares_directory = !file.starts_with("compose.") && !file.starts_with("docker-compose.");
    input
}

fn project_file(path: &str) -> Result<Option<ProjectFile>, Failure> {
    path.strip_prefix(PROJECTS_PATH)
        .map(ProjectFile::parse)
        .transpose()
}

async fn exists(cx: &mut TaskContext, path: &str) -> Result<bool, Failure> {
    let listing = files::access_file(cx, path, FileAction::List, Vec::new()).await?;
    Ok(listing.is_some())
}

fn report(cx: &mut TaskContext, path: &str, messages: &[String]) -> Failure {
    if let [only] = messages {
        return format!("{path}: {only}").into();
    }
    let mut bytes = 0;
    let fitting = messages.iter().take_while(|it| {
        bytes += it.len();
        bytes <= ERRORS_BYTES_MAX
    });
    let shown = fitting.count();
    let mut text = format!("{path}: {} errors", messages.len());
    if shown < messages.len() {
        text += &format!("; the first {shown} follow");
    }
    cx.fail_with_details(text, &messages[..shown])
}
