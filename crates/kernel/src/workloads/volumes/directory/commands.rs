//! `project get` and `put`, which also serve `/projects/` over HTTP.

use super::client::{DIRECTORY_MODE, FILE_MODE, ProjectFile};
use crate::subsystem::*;
use crate::workloads::containers::image_task;
use alloc::format;
use alloc::string::String;
use rayos_base::digest::Hex;
use rayos_base::oneshot::channel;
use rayos_base::report::Report;
use rayos_init_protocol::files::{
    CHUNK_BYTES, PARTIAL_SUFFIX, PathError, PathOperation, PathResult, StatChange,
};

const PATH: Argument = required("PATH", ArgumentKind::Text);
const MODE: Argument = optional("MODE", ArgumentKind::Text).named("--mode");
const OWNER: Argument = optional("UID:GID", ArgumentKind::Text).named("--owner");
const KEEP: Argument = flag("--keep");

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "project",
    actions! {
        "get" [PATH] "send a file such as shop/.env to an SSH or HTTP client", ADMINISTER_READ, read_only_async(get);
        "put" [PATH, MODE, OWNER, KEEP] "store the client's input as such a file, with --keep only if it is new",
            ADMINISTER_TO_FILE, mutating(put);
    },
)];

fn get(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let mut file = ProjectFile::parse(call.text(PATH).unwrap_or_default())?;
    image_task(async move |mut cx| {
        let pipe = cx
            .pipe()
            .map_err(|_| "the file has nowhere to go; use scp, or GET /projects/PATH")?;
        let result = download(&mut cx, &mut file, &pipe).await;
        result.map_err(|error| file.failure(&error))
    })
}

async fn download(
    cx: &mut TaskContext,
    file: &mut ProjectFile,
    pipe: &SharedPipe,
) -> PathResult<()> {
    let (notifier, mut wakeups) = channel();
    pipe.borrow_mut().notifier = Some(notifier);
    let mut offset = 0;
    loop {
        let chunk = file.read(cx, offset).await?;
        offset += chunk.len() as u64;
        pipe.borrow_mut().output.extend(&chunk);
        cx.with(|kernel, _| kernel.wake_all());
        while !pipe.borrow().output.is_empty() {
            wakeups.recv().await.map_err(|_| "the client has left")?;
        }
        if chunk.len() < CHUNK_BYTES {
            return Ok(());
        }
    }
}

fn put(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let path = String::from(call.text(PATH).unwrap_or_default());
    let file = ProjectFile::parse(&path)?;
    let mut change = StatChange::default();
    if let Some(text) = call.text(MODE) {
        let mode = u32::from_str_radix(text, 8).ok().filter(|it| *it <= 0o7777);
        change.mode = Some(mode.ok_or("invalid mode; use octal digits, such as 644")?);
    }
    if let Some(text) = call.text(OWNER) {
        let owner = text
            .split_once(':')
            .and_then(|(user, group)| user.parse().ok().zip(group.parse().ok()));
        change.owner = Some(owner.ok_or("invalid owner; use numbers, such as 1000:1000")?);
    }
    let upload = FileUpload {
        file: file.clone(),
        change,
        is_directory: path.ends_with('/'),
        keeps_existing: call.has(KEEP),
    };
    image_task(async move |mut cx| {
        // Fail before the file is created if the client cannot send any input.
        cx.pipe()?;
        let result = upload.run(&mut cx).await;
        let outcome = result.map_err(|error| file.failure(&error))?;
        cx.print_line(format_args!("{outcome} {path}"));
        Ok(())
    })
}

struct FileUpload {
    file: ProjectFile,
    change: StatChange,
    is_directory: bool,
    keeps_existing: bool,
}

impl FileUpload {
    async fn run(mut self, cx: &mut TaskContext) -> PathResult<&'static str> {
        let exists = match self.file.stat(cx).await {
            Ok(stat)
                if stat.size_bytes.is_none()
                    && !self.is_directory
                    && !self.file.path.is_empty() =>
            {
                // Remove an empty directory that is in the file's place. Such a directory is created when a container
                // starts before the file that it bind-mounts has been uploaded.
                let removal = PathOperation::Remove { is_directory: true };
                self.file.request(cx, removal).await.is_err()
            }
            Ok(_) => true,
            Err(PathError::NotFound) => false,
            Err(error) => return Err(error),
        };

        if exists && self.keeps_existing {
            // Read and discard the input, so that the sender does not get a broken pipe.
            while let Ok(Some(_)) = cx.read_stdin().await {}
            return Ok("kept");
        }

        if self.is_directory || self.file.path.is_empty() {
            let operation = PathOperation::MakeDirectory {
                mode: DIRECTORY_MODE,
            };
            self.file.request(cx, operation).await?;
            self.file
                .request(cx, PathOperation::SetStat(self.change))
                .await?;
        } else if exists {
            // Write in place, because a bind mount of the file would not see a new file of the same name.
            self.overwrite(cx).await?;
        } else {
            // Write to a temporary name first. Otherwise an interrupted upload would leave half a file, which a later
            // `project put --keep` would not replace.
            let to = self.file.path.clone();
            let directory = to.trim_end_matches(|it: char| it != '/');
            let id: [u8; 8] = cx.with(|kernel, _| kernel.random_bytes());
            self.file.path = format!("{directory}.{}{PARTIAL_SUFFIX}", Hex(&id));
            let operation = PathOperation::Create {
                mode: self.change.mode.unwrap_or(FILE_MODE),
                is_exclusive: false,
            };
            self.file.request(cx, operation).await?;
            self.overwrite(cx).await?;
            self.file.request(cx, PathOperation::Rename { to }).await?;
        }
        Ok("stored")
    }

    async fn overwrite(&mut self, cx: &mut TaskContext) -> PathResult<()> {
        let mut size_bytes = 0;
        while let Some(bytes) = cx
            .read_stdin()
            .await
            .map_err(|it| PathError::Failed(it.text))?
        {
            self.file.write(cx, size_bytes, &bytes).await?;
            size_bytes += bytes.len() as u64;
        }
        self.change.size_bytes = Some(size_bytes);
        self.file
            .request(cx, PathOperation::SetStat(self.change))
            .await?;
        Ok(())
    }
}
