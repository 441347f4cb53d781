//! Images: named programs on disk, and `containers images`.
//!
//! Limits: `IMAGES_MAX` names.
//! Invariant: a program's file is named after its SHA-256, so reassigning a name never affects a running container.

use super::Containers;
use super::loader::{CHECK_ESTIMATE, PROGRAM_BYTES_MAX};
use super::program::Program;
use crate::security::Security;
use crate::storage::commands::files;
use crate::subsystem::*;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hex, sha256};
use rayos_base::fixed::Text;
use rayos_base::job::JobOptions;
use rayos_base::report::{Report, Value};
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_fat::files::FileAction;
use rayos_policy::{Object, Verb};

/// The timeout of an image command. It is long enough for a large program on a slow disk.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of digest bytes shown, which is enough to tell programs apart.
pub(super) const SHORT_DIGEST_BYTES: usize = 6;
const SMALL_BYTES: usize = 64 << 10;
const IMAGE: Argument = required("IMAGE", ArgumentKind::Text);
/// The argument that identifies an upload by the number of its HTTP request.
pub(super) const UPLOAD_ARGUMENT: Argument =
    required("REQUEST", ArgumentKind::Number { min: 0, max: 1_000 });

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "containers",
    actions! {
        "images" [] "list images", READ_ONLY, read_only(list);
        "images remove" [IMAGE] "remove an image that no container uses", ADMINISTER_TO_FILE, mutating(remove);
        "images prune" [] "remove all images that no container uses", ADMINISTER_TO_FILE, mutating(prune);
        "receive" [IMAGE, UPLOAD_ARGUMENT]
            "store a program that a client uploads as an image", ADMINISTER_TO_FILE, mutating(receive);
    },
)];

limits! {
    /// The maximum number of image names. It equals the maximum number of containers.
    IMAGES_MAX = 128;
}

const NAME_BYTES_MAX: usize = 64;
const DEFAULT_TAG: &str = "latest";
/// Image directory on the exchange partition.
pub(crate) const FOLDER: &str = "images";

/// A name and tag, such as `hello:1`.
pub(super) type ImageName = Text<NAME_BYTES_MAX>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Image {
    pub name: ImageName,
    pub digest: Digest,
    pub size: u64,
}

#[derive(Default)]
pub(crate) struct Images {
    all: Vec<Image>,
    refused: u64,
    /// Whether there are changes that have not been written to the log.
    pub is_dirty: bool,
}

impl Images {
    pub(crate) const FULL: &str = "too many images; remove one";

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Image> {
        self.all.iter()
    }

    /// Finds an image by name; the tag is optional.
    pub(crate) fn find(&self, text: &str) -> Option<&Image> {
        let name = parse_name(text)?;
        self.all.iter().find(|image| image.name == name)
    }

    /// Adds an image. If it replaces an image of the same name, returns the old image's digest.
    pub(crate) fn set(&mut self, image: Image) -> Result<Option<Digest>, &'static str> {
        if let Some(old) = self.all.iter_mut().find(|old| old.name == image.name) {
            let old = core::mem::replace(old, image);
            self.is_dirty = true;
            return Ok(Some(old.digest));
        }
        if self.all.len() >= IMAGES_MAX {
            self.refused += 1;
            return Err(Self::FULL);
        }
        self.all.push(image);
        self.is_dirty = true;
        Ok(None)
    }

    pub(crate) fn remove(&mut self, name: &str) -> Option<Image> {
        let index = self.all.iter().position(|image| image.name == *name)?;
        self.is_dirty = true;
        Some(self.all.remove(index))
    }

    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.all.iter().any(|image| image.digest == *digest)
    }

    pub(crate) fn usage(&self) -> rayos_base::metric::Usage {
        usage!(IMAGES_MAX, used: self.all.len(), refused: self.refused)
    }
}

/// Parses `NAME[:TAG]`; the tag defaults to `latest`.
pub(super) fn parse_name(text: &str) -> Option<ImageName> {
    let (name, tag) = text.split_once(':').unwrap_or((text, DEFAULT_TAG));
    let is_valid = |part: &str, punctuation: &[u8]| {
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || punctuation.contains(&byte);
        !part.is_empty() && part.bytes().all(is_valid)
    };
    let fits = name.len() + 1 + tag.len() <= NAME_BYTES_MAX;
    let is_valid = fits && is_valid(name, b"-_./") && is_valid(tag, b"-_.");
    is_valid.then(|| Text::format(format_args!("{name}:{tag}")))
}

/// The last component of a file or image name, without extension and tag.
pub(super) fn stem(name: &str) -> &str {
    let file = name.rsplit('/').next().unwrap_or(name);
    file.split(['.', ':', '?']).next().unwrap_or(file)
}

/// Path of the program with this digest.
pub(crate) fn path_of(digest: &Digest) -> String {
    format!("{FOLDER}/{}.wasm", Hex(digest))
}

/// Path of the program's cached machine code.
pub(super) fn code_path_of(digest: &Digest) -> String {
    format!("{FOLDER}/{}.code", Hex(digest))
}

/// Continues a command as a task, with a timeout that is long enough for reading or writing images.
pub(crate) fn command_task(
    work: impl AsyncFnOnce(TaskContext) -> Result<(), Failure> + 'static,
) -> CommandResult {
    Ok(CommandOutcome::wait(COMMAND_TIMEOUT, work))
}

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let containers = cx.get::<Containers>();
    let mut table = report.table("images", columns![image digest size_bytes used_by]);
    for image in containers.images.iter() {
        let digest = Hex(&image.digest[..SHORT_DIGEST_BYTES]);
        let users: Vec<&str> = containers.table.users(image.digest).collect();
        table.row(cells! {
            image.name.as_str(), Value::Format(format_args!("{digest}")), image.size,
            users.join(" ").as_str()
        });
    }
    Ok(())
}

/// Parses an image name into its canonical form.
pub(super) fn canonical_name(text: &str) -> Result<ImageName, Failure> {
    parse_name(text).ok_or_else(|| {
        let text = excerpt(text);
        Failure::malformed(format_args!(
            "invalid image \"{text}\"; expected a name such as hello:1, of at most 64 letters, digits and -_./"
        ))
    })
}

pub(super) fn remove(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = canonical_name(call.text(0).unwrap_or_default())?;
    let containers = cx.get_mut::<Containers>();
    let image = containers.images.find(&name);
    let digest = image.ok_or(Containers::NO_IMAGE)?.digest;
    let has_other_name = |it: &Image| it.digest == digest && it.name != name;
    if let Some(user) = containers.table.users(digest).next()
        && !containers.images.iter().any(has_other_name)
    {
        return Err(Failure::new(format_args!(
            "{name} is used by the container {user}; remove that first"
        )));
    }
    removing(Vec::from([name]))
}

fn prune(_: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let containers = cx.get::<Containers>();
    let is_unused = |image: &&Image| containers.table.users(image.digest).next().is_none();
    let unused = containers.images.iter().filter(is_unused);
    removing(unused.map(|image| image.name.clone()).collect())
}

fn removing(names: Vec<ImageName>) -> CommandResult {
    command_task(async move |mut cx| {
        remove_images(&mut cx, names).await;
        Ok(())
    })
}

pub(super) async fn remove_images(cx: &mut TaskContext, names: Vec<ImageName>) {
    for name in names {
        let removed = cx.with(|kernel, _| kernel.get_mut::<Containers>().images.remove(&name));
        if let Some(image) = removed {
            remove_if_unused(cx, image.digest).await;
            cx.print_line(format_args!("removed {name}"));
        }
    }
    wait_until_persisted(cx).await;
}

/// Removes a program's files if no image or container refers to it.
pub(super) async fn remove_if_unused(cx: &mut TaskContext, digest: Digest) {
    let is_needed = cx.with(|kernel, _| {
        let containers = kernel.get::<Containers>();
        containers.images.contains(&digest) || containers.table.users(digest).next().is_some()
    });
    if !is_needed {
        // Ignore errors, because a leftover file only wastes space.
        let _ = files::run_file_action(cx, &path_of(&digest), FileAction::Remove).await;
        let _ = files::run_file_action(cx, &code_path_of(&digest), FileAction::Remove).await;
    }
}

/// Waits until all changes are on disk.
pub(super) async fn wait_until_persisted(cx: &mut TaskContext) {
    cx.wait_until(|kernel| kernel.get::<Containers>().is_persisted(kernel))
        .await;
}

/// Reads a program file. Fails if the file is too large to validate with the free memory.
pub(super) async fn read_program(cx: &mut TaskContext, path: &str) -> Result<Vec<u8>, Failure> {
    // Validation needs several times the program's size; small programs are always allowed.
    let free = cx.with(|kernel, _| kernel.get::<Containers>().free_bytes(false));
    let max_bytes = PROGRAM_BYTES_MAX.min(free / 4).max(SMALL_BYTES);
    files::read_file(cx, path, max_bytes).await
}

impl Containers {
    /// Returns whether the subject may run `containers receive`. The check is neither counted nor audited.
    pub fn may_upload(cx: &KernelContext, subject: Subject) -> bool {
        let (policy, command) = (
            &cx.get::<Security>().policy,
            Object::command("containers.receive"),
        );
        let held = cx.handlers.grants().held_capabilities(subject);
        ADMINISTER_TO_FILE
            .required_capabilities()
            .without(held)
            .is_empty()
            && policy
                .check(subject, Verb::Administer, &command)
                .is_allowed()
    }
}

fn receive(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = canonical_name(call.text(0).unwrap_or_default())?;
    let bytes = take_upload(call, kernel)
        .ok_or("no program came with the request; use curl -T FILE http://NODE/images/NAME")?;
    command_task(async move |mut cx| {
        let image = store_image(&mut cx, name, bytes, None).await?;
        report_stored(&mut cx, &image).await;
        Ok(())
    })
}

/// Takes the upload whose request number is the command's second argument.
pub(super) fn take_upload(call: &Call, cx: &mut KernelContext) -> Option<Vec<u8>> {
    let uploads = &mut cx.get_mut::<Containers>().uploads;
    let request = call.number(1)? as usize;
    let index = uploads.iter().position(|it| it.0 == request)?;
    Some(uploads.swap_remove(index).1)
}

pub(super) async fn report_stored(cx: &mut TaskContext, image: &Image) {
    wait_until_persisted(cx).await;
    let digest = Hex(&image.digest);
    cx.print_line(format_args!("stored {} with sha256 {digest}", image.name));
}

/// Validates a program and stores it on disk under a name.
pub(super) async fn store_image(
    cx: &mut TaskContext,
    name: ImageName,
    bytes: Vec<u8>,
    expected: Option<Digest>,
) -> Result<Image, Failure> {
    let size = bytes.len() as u64;
    let checked = cx.with(|kernel, _| {
        let budget_bytes = kernel.get::<Containers>().table.load_budget_bytes(kernel);
        // Long jobs run one at a time, so two validations never use the same free memory at once.
        kernel.start_job(
            JobOptions::long_running(CHECK_ESTIMATE),
            move || -> Result<_, String> {
                let digest = sha256(&[&bytes]);
                if expected.is_some_and(|expected| expected != digest) {
                    return Err("the program does not match its digest".into());
                }
                Program::validate(&bytes, budget_bytes)?;
                Ok((digest, bytes))
            },
        )
    })?;
    let checked = checked.await?;
    let (digest, bytes) = checked.map_err(|why| Failure::new(format_args!("{name}: {why}")))?;
    // Ignore the error, because the directory may exist already.
    let _ = files::run_file_action(cx, FOLDER, FileAction::MakeDirectory).await;
    files::write_file(cx, &path_of(&digest), &bytes).await?;
    let image = Image { name, digest, size };
    let replaced = cx.with(|kernel, _| kernel.get_mut::<Containers>().images.set(image.clone()))?;
    if let Some(old) = replaced {
        remove_if_unused(cx, old).await;
    }
    Ok(image)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_docker_syntax() {
        let parsed = |text| parse_name(text).map(|name| name.as_str().into());
        let some = |name: &str| Some(String::from(name));
        assert_eq!(parsed("hello"), some("hello:latest"));
        assert_eq!(parsed("team/hello:1.2"), some("team/hello:1.2"));
        for bad in ["", ":1", "a:", "a:b:c", "a b", "a\nb", &"a".repeat(60)] {
            assert_eq!(parsed(bad), None, "{bad}");
        }
        assert_eq!(stem("http://host:8000/apps/hello.wasm?x=1"), "hello");
        assert_eq!([stem("hello:1"), stem("hello")], ["hello"; 2]);
    }

    #[test]
    fn reassigning_a_name_returns_the_old_digest() {
        let mut images = Images::default();
        let image = |name: &str, digest| Image {
            name: parse_name(name).expect("a valid name"),
            digest: [digest; 32],
            size: 1,
        };
        assert_eq!(images.set(image("a", 1)), Ok(None));
        assert_eq!(images.set(image("a:latest", 2)), Ok(Some([1; 32])));
        assert!(images.contains(&[2; 32]) && !images.contains(&[1; 32]));
        for index in 1..IMAGES_MAX {
            assert_eq!(images.set(image(&format!("b{index}"), 3)), Ok(None));
        }
        assert_eq!(images.set(image("c", 4)), Err(Images::FULL));
        assert!(images.remove("a:latest").is_some());
        assert_eq!(images.set(image("c", 4)), Ok(None));
    }
}
