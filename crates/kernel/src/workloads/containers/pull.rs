//! `containers pull` and `serve`: downloads and serves images.

use super::Containers;
use super::commands::is_file;
use super::image_commands::{COMMAND_TIMEOUT, name_of, read, report_stored, store_image};
use super::images::{FOLDER, Image, ImageName, path_of, stem};
use super::login;
use super::registry::{
    self, EMPTY, INDEX, ImageReference, MANIFEST, MANIFEST_BYTES_MAX, ManifestTarget,
};
use crate::clients::commands::{get, may_use};
use crate::clients::{FETCH_TIMEOUT, report};
use crate::storage::commands::files;
use crate::subsystem::*;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::capability::Capability;
use rayos_base::digest::{Digest, Hex, sha256};
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_base::verdict::Verdict;
use rayos_fat::files::FileAction;
use rayos_http::Url;

pub const ROWS: CommandTable = &[extend_command(
    "containers",
    actions! {
        "pull" [required("SOURCE", ArgumentKind::File), optional("IMAGE", ArgumentKind::Text), any_number_of("OPTION", ArgumentKind::Text)]
            "store a program from a registry, another node, a URL or a file as an image; --token SECRET or --login SECRET logs in",
            ADMINISTER_FROM_FILE, change(pull);
        "serve" [required("PATH", ArgumentKind::Text)]
            "answer a request of another node for a manifest or a program", AUDIT, read_only_async(serve);
    },
)];

/// Fetches the parts of one image.
pub struct ImageDownload {
    pub subject: Subject,
    pub name: ImageName,
    /// Header lines of each request.
    pub headers: String,
    /// The header line with a password, for a server that asks for it.
    pub login: Option<String>,
}

fn pull(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let secrets = &kernel.get::<Containers>().secrets;
    let (arguments, headers, login) = match call.arguments {
        [arguments @ .., "--token", name] => {
            let line = login::bearer(secrets.get(name)?.trim_ascii());
            let line =
                line.ok_or("the secret is not a token: it has spaces or unprintable characters")?;
            (arguments, line, None)
        }
        [arguments @ .., "--login", name] => {
            let line = login::basic(secrets.get(name)?.trim_ascii());
            (
                arguments,
                String::new(),
                Some(line.ok_or("the secret is not USER:PASSWORD")?),
            )
        }
        arguments => (arguments, String::new(), None),
    };
    let (source, name): (Box<str>, _) = match *arguments {
        [source] => (source.into(), None),
        [source, name] if !name.starts_with('-') => (source.into(), Some(name)),
        _ => {
            return Err(Failure::malformed(format_args!(
                "expected SOURCE [IMAGE] [--token SECRET | --login SECRET]"
            )));
        }
    };
    let reference = ImageReference::parse(&source).filter(|_| !is_file(&source));
    let default_name = reference.as_ref().map_or(stem(&source), |it| &it.name);
    let mut download = ImageDownload {
        subject: call.subject,
        name: name_of(name.unwrap_or(default_name))?,
        headers,
        login,
    };
    Ok(CommandOutcome::wait(FETCH_TIMEOUT, async move |mut cx| {
        let image = if let Some(reference) = reference {
            download.pull(&mut cx, &reference).await?
        } else {
            let bytes = match source.contains("://") {
                true => download.fetch(&mut cx, &source, "").await?,
                false => read(&mut cx, &source).await?,
            };
            store_image(&mut cx, download.name, bytes, None).await?
        };
        report_stored(&mut cx, &image).await;
        Ok(())
    }))
}

impl ImageDownload {
    /// Downloads and stores an artefact's module, verifying all digests.
    pub async fn pull(
        mut self,
        cx: &mut TaskContext,
        reference: &ImageReference,
    ) -> Result<Image, Failure> {
        let mut target = self.manifest(cx, reference, reference.digest).await?;
        if let ManifestTarget::Manifest(digest) = target {
            target = self.manifest(cx, reference, Some(digest)).await?;
        }
        let ManifestTarget::Module { digest, size } = target else {
            return Err("nested indexes are not supported".into());
        };
        let max_bytes = cx.with(|kernel, _| Containers::file_bytes_max(kernel));
        if size > max_bytes as u64 {
            return Err(Failure::new(format_args!(
                "the program has {size} bytes; this node takes {max_bytes} at most"
            )));
        }
        let url = format!("{}/blobs/sha256:{}", reference.base, Hex(&digest));
        let bytes = self.fetch(cx, &url, "").await?;
        store_image(cx, self.name, bytes, Some(digest)).await
    }

    async fn manifest(
        &mut self,
        cx: &mut TaskContext,
        reference: &ImageReference,
        digest: Option<Digest>,
    ) -> Result<ManifestTarget, Failure> {
        let version = digest.map_or(reference.tag.clone(), |it| format!("sha256:{}", Hex(&it)));
        let url = format!("{}/manifests/{version}", reference.base);
        let bytes = self
            .fetch(cx, &url, &format!("Accept: {MANIFEST}, {INDEX}\r\n"))
            .await?;
        if bytes.len() > MANIFEST_BYTES_MAX {
            return Err("the manifest is larger than 16 KiB".into());
        }
        if digest.is_some_and(|digest| digest != sha256(&[&bytes])) {
            return Err("the manifest does not match its digest".into());
        }
        Ok(registry::parse_manifest(&bytes)?)
    }

    /// The body goes through a file, so a server cannot fill the memory.
    async fn fetch(
        &mut self,
        cx: &mut TaskContext,
        url: &str,
        accept: &str,
    ) -> Result<Vec<u8>, Failure> {
        let allowed = cx.with(|kernel, _| may_use(Capability::Net, self.subject, kernel));
        allowed.ok_or("fetching an image needs NET, which you may not use; see cap list")?;
        let refused = |reason| Failure::malformed(format_args!("\"{url}\": {reason}"));
        let url = Url::parse(url).map_err(refused)?;
        // The directory may exist already.
        let _ = files::perform(cx, FOLDER, FileAction::MakeDirectory).await;
        let part = format!("{FOLDER}/{}.part", self.name.replace(['/', ':'], "-"));
        let mut has_logged_in = false;
        let fetched = loop {
            let request = Some(files::request(&part, FileAction::Receive)?);
            let fetched = get(
                cx,
                url.clone(),
                request,
                &format!("{}{accept}", self.headers),
            )
            .await?;
            let (Some(challenge), false) = (&fetched.challenge, has_logged_in) else {
                break fetched;
            };
            match login::answer_challenge(cx, &url, challenge, self.login.as_deref()).await? {
                Some(line) => (self.headers, has_logged_in) = (line, true),
                None => break fetched,
            }
        };
        if let Some(Err(error)) = fetched.result() {
            return Err(report::failure(error, &fetched).into());
        }
        let bytes = read(cx, &part).await;
        let _ = files::perform(cx, &part, FileAction::Remove).await;
        bytes
    }
}

/// `PATH` is what follows `/v2/` in the OCI distribution protocol.
fn serve(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let path = String::from(call.text(0).unwrap_or_default());
    Ok(CommandOutcome::wait(
        COMMAND_TIMEOUT,
        async move |mut cx| {
            let bytes = content(&mut cx, &path).await?;
            cx.print_line(format_args!("/v2/{path} has {} bytes", bytes.len()));
            cx.with(|kernel, _| kernel.get_mut::<Containers>().served.push((path, bytes)));
            Ok(())
        },
    ))
}

async fn content(cx: &mut TaskContext, path: &str) -> Result<Vec<u8>, Failure> {
    let unknown = || Failure::of(Verdict::Unknown, format_args!("{}", Containers::NO_IMAGE));
    if let Some((name, tag)) = path.rsplit_once("/manifests/") {
        let name = format!("{name}:{tag}");
        let image = cx.with(|kernel, _| kernel.get::<Containers>().images.find(&name).cloned());
        return Ok(registry::manifest_of(&image.ok_or_else(unknown)?).into());
    }
    let (_, digest) = path.rsplit_once("/blobs/").ok_or_else(unknown)?;
    let digest = registry::parse_digest(digest).ok_or_else(unknown)?;
    match cx.with(|kernel, _| kernel.get::<Containers>().images.contains(&digest)) {
        true => read(cx, &path_of(&digest)).await,
        false if digest == sha256(&[EMPTY]) => Ok(EMPTY.into()),
        false => Err(unknown()),
    }
}
