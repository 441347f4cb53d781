//! `containers pull` and `serve`: images from and for other machines.

use super::Containers;
use super::commands::is_file;
use super::image_commands::{LIMIT, keep, name_of, read, tell};
use super::images::{FOLDER, Image, ImageName, path_of, stem};
use super::login;
use super::registry::{self, EMPTY, INDEX, MANIFEST, MANIFEST_BYTES_MAX, Pointer, Reference};
use crate::clients::commands::{get, may_use};
use crate::clients::{FETCH_LIMIT, report};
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
use rayos_fat::files::Act;
use rayos_http::Url;

pub const ROWS: Rows = &[more(
    "containers",
    actions! {
        "pull" [required("SOURCE", Word::File), optional("IMAGE", Word::Text), any_number_of("OPTION", Word::Text)]
            "store a program from a registry, another node, a URL or a file as an image; --token SECRET or --login SECRET logs in",
            ADMINISTER_FROM_FILE, change(pull);
        "serve" [required("PATH", Word::Text)]
            "answer a request of another node for a manifest or a program", AUDIT, ask(serve);
    },
)];

/// Fetches the parts of one image.
pub struct Download {
    pub subject: Subject,
    pub name: ImageName,
    /// Header lines of each request.
    pub headers: String,
    /// The header line with a password, for a server that asks for it.
    pub login: Option<String>,
}

fn pull(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let secrets = &around.get::<Containers>().secrets;
    let (words, headers, login) = match call.arguments {
        [words @ .., "--token", name] => {
            let line = login::bearer(secrets.get(name)?.trim_ascii());
            let line =
                line.ok_or("the secret is not a token: it has spaces or unprintable characters")?;
            (words, line, None)
        }
        [words @ .., "--login", name] => {
            let line = login::basic(secrets.get(name)?.trim_ascii());
            (
                words,
                String::new(),
                Some(line.ok_or("the secret is not USER:PASSWORD")?),
            )
        }
        words => (words, String::new(), None),
    };
    let (source, name): (Box<str>, _) = match *words {
        [source] => (source.into(), None),
        [source, name] if !name.starts_with('-') => (source.into(), Some(name)),
        _ => {
            return Err(Failure::malformed(format_args!(
                "expected SOURCE [IMAGE] [--token SECRET | --login SECRET]"
            )));
        }
    };
    let reference = Reference::parse(&source).filter(|_| !is_file(&source));
    let usual = reference.as_ref().map_or(stem(&source), |it| &it.name);
    let mut download = Download {
        subject: call.subject,
        name: name_of(name.unwrap_or(usual))?,
        headers,
        login,
    };
    Ok(Then::wait(FETCH_LIMIT, async move |mut cx| {
        let image = if let Some(reference) = reference {
            download.pull(&mut cx, &reference).await?
        } else {
            let bytes = match source.contains("://") {
                true => download.fetch(&mut cx, &source, "").await?,
                false => read(&mut cx, &source).await?,
            };
            keep(&mut cx, download.name, bytes, None).await?
        };
        tell(&mut cx, &image).await;
        Ok(())
    }))
}

impl Download {
    /// Stores the module of an artefact, if everything has the digest that it is named by.
    pub async fn pull(mut self, cx: &mut Cx, reference: &Reference) -> Result<Image, Failure> {
        let mut pointer = self.manifest(cx, reference, reference.digest).await?;
        if let Pointer::Manifest(digest) = pointer {
            pointer = self.manifest(cx, reference, Some(digest)).await?;
        }
        let Pointer::Module { digest, size } = pointer else {
            return Err("nested indexes are not supported".into());
        };
        let most = cx.with(|around, _| Containers::file_bytes_max(around));
        if size > most as u64 {
            return Err(Failure::new(format_args!(
                "the program has {size} bytes; this node takes {most} at most"
            )));
        }
        let url = format!("{}/blobs/sha256:{}", reference.base, Hex(&digest));
        let bytes = self.fetch(cx, &url, "").await?;
        keep(cx, self.name, bytes, Some(digest)).await
    }

    async fn manifest(
        &mut self,
        cx: &mut Cx,
        reference: &Reference,
        digest: Option<Digest>,
    ) -> Result<Pointer, Failure> {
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
    async fn fetch(&mut self, cx: &mut Cx, url: &str, accept: &str) -> Result<Vec<u8>, Failure> {
        let allowed = cx.with(|around, _| may_use(Capability::Net, self.subject, around));
        allowed.ok_or("fetching an image needs NET, which you may not use; see cap list")?;
        let refused = |reason| Failure::malformed(format_args!("\"{url}\": {reason}"));
        let url = Url::parse(url).map_err(refused)?;
        // It is there after the first time.
        let _ = files::perform(cx, FOLDER, Act::MakeDirectory).await;
        let part = format!("{FOLDER}/{}.part", self.name.replace(['/', ':'], "-"));
        let mut has_logged_in = false;
        let fetched = loop {
            let wish = Some(files::wish(&part, Act::Receive)?);
            let fetched = get(cx, url.clone(), wish, &format!("{}{accept}", self.headers)).await?;
            let (Some(challenge), false) = (&fetched.challenge, has_logged_in) else {
                break fetched;
            };
            match login::answer(cx, &url, challenge, self.login.as_deref()).await? {
                Some(line) => (self.headers, has_logged_in) = (line, true),
                None => break fetched,
            }
        };
        if let Some(Err(error)) = fetched.result() {
            return Err(report::failure(error, &fetched).into());
        }
        let bytes = read(cx, &part).await;
        let _ = files::perform(cx, &part, Act::Remove).await;
        bytes
    }
}

/// `PATH` is what follows `/v2/` in the OCI distribution protocol.
fn serve(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let path = String::from(call.text(0).unwrap_or_default());
    Ok(Then::wait(LIMIT, async move |mut cx| {
        let bytes = content(&mut cx, &path).await?;
        cx.say(format_args!("/v2/{path} has {} bytes", bytes.len()));
        cx.with(|around, _| around.get_mut::<Containers>().served.push((path, bytes)));
        Ok(())
    }))
}

async fn content(cx: &mut Cx, path: &str) -> Result<Vec<u8>, Failure> {
    let unknown = || Failure::of(Verdict::Unknown, format_args!("{}", Containers::NO_IMAGE));
    if let Some((name, tag)) = path.rsplit_once("/manifests/") {
        let name = format!("{name}:{tag}");
        let image = cx.with(|around, _| around.get::<Containers>().images.find(&name).cloned());
        return Ok(registry::manifest_of(&image.ok_or_else(unknown)?).into());
    }
    let (_, digest) = path.rsplit_once("/blobs/").ok_or_else(unknown)?;
    let digest = registry::parse_digest(digest).ok_or_else(unknown)?;
    match cx.with(|around, _| around.get::<Containers>().images.contains(&digest)) {
        true => read(cx, &path_of(&digest)).await,
        false if digest == sha256(&[EMPTY]) => Ok(EMPTY.into()),
        false => Err(unknown()),
    }
}
