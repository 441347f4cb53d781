//! The endpoints that ask a registry: pull, login and distribution.

use super::{ImageAuthor, invalid_reference, wait_for_copy, write_status};
use crate::api::docker::exchange::Exchange;
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::IMAGE_TIMEOUT;
use crate::workloads::containers::images::catalog::{image_id, namespace_of};
use crate::workloads::containers::images::pull::{
    Blob, ImageReference, ManifestTarget, ReceivedBytes, RegistryClient, RemoteManifest,
    parse_manifest,
};
use crate::workloads::containers::images::scratch::is_wasm;
use crate::workloads::containers::images::{self, Image};
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use rayos_base::digest::sha256;
use rayos_base::oneshot::Receiver;
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_docker::images::{
    ImagePlatform, digest_text, join_reference, layer_progress, layer_status, login_of,
    login_of_header, pull_heading, repository, server_of,
};
use rayos_docker::json::parse;
use rayos_docker::{ApiError, StatusCode};
use rayos_http::JSON_CONTENT_TYPE;
use serde_json::{Value, json};

const UP_TO_DATE: &str = "Image is up to date";
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

fn new_client(cx: &mut TaskContext, exchange: &Exchange) -> Result<RegistryClient, Failure> {
    // A user who is limited to certain projects lacks the capability `NET`, which is needed to open connections. So
    // connect to the registry as the kernel. This is safe, because the request itself has already been authorised.
    let subject = if exchange.caller.scope().is_limited() {
        Subject::KERNEL
    } else {
        cx.caller()
    };
    let mut client = cx.with(|cx, _| RegistryClient::new(cx, subject, None))?;
    client.limit_to(namespace_of(exchange.caller.scope(), cx.caller()));
    Ok(client)
}

async fn connect(
    cx: &mut TaskContext,
    exchange: &Exchange,
    text: &str,
) -> Result<(RegistryClient, ImageReference), ApiError> {
    let reference = cx.with(|cx, _| ImageReference::resolve(cx, text));
    let reference = reference.ok_or_else(invalid_reference)?;
    let mut client = new_client(cx, exchange)?;
    // If the pull goes to a mirror of Docker Hub, do not log in: the client's password is meant for Docker Hub only.
    if !reference.is_mirrored
        && let Some(login) =
            login_of_header(exchange.header("X-Registry-Auth").unwrap_or_default())?
    {
        client.set_login(&login);
    }
    let reference = Box::pin(client.locate(cx, &reference)).await?;
    Ok((client, reference))
}

async fn find(
    cx: &mut TaskContext,
    client: &mut RegistryClient,
    reference: &ImageReference,
) -> Result<RemoteManifest, ApiError> {
    let found = Box::pin(client.find(cx, reference)).await;
    let name = &reference.name;
    found.map_err(|failure| match client.transport.refusal {
        Some(404) => ApiError::not_found(format!(
            "manifest for {name} not found: no such image in the registry"
        )),
        Some(401 | 403) => ApiError::not_found(format!(
            "pull access denied for {name}, repository does not exist or may require 'docker login'"
        )),
        _ => ApiError::from(failure),
    })
}

pub(super) async fn pull(cx: &mut TaskContext, exchange: &mut Exchange) -> Result<(), ApiError> {
    let author = ImageAuthor::authorize(cx, exchange)?;
    let query = exchange.query();
    let wanted = query
        .get("platform")
        .map(ImagePlatform::parse)
        .transpose()?;
    let text = join_reference(query.get("fromImage").unwrap_or_default(), query.get("tag"));
    let name = author.new_name(&text)?;
    if repository(&text) == text {
        return Err(ApiError::unsupported(
            "pulling all tags is not supported; name a tag",
        ));
    }

    let text = images::canonical_name(&text)?;
    let (mut client, reference) = connect(cx, exchange, &text).await?;
    if wanted != Some(ImagePlatform::Wasm)
        && let Some((_, digest)) = Box::pin(client.find_unchanged(cx, &reference, &name)).await
    {
        exchange.start_stream(JSON_CONTENT_TYPE);
        exchange.write_json(cx, &pull_heading(&text)).await?;
        return write_result(cx, exchange, &digest, UP_TO_DATE, &text).await;
    }

    let manifest = find(cx, &mut client, &reference).await?;
    let target = Box::pin(client.select(cx, &manifest)).await?;
    let (mut platform, layers) = match &target {
        ManifestTarget::Linux { layers, .. } => (ImagePlatform::Linux, layers.clone()),
        _ => (ImagePlatform::Wasm, Vec::new()),
    };

    // A manifest with tar layers looks like a Linux image, but may hold a WebAssembly program. Only the image's
    // configuration shows which it is, so fetch the configuration if the client has asked for a platform.
    if wanted.is_some()
        && let ManifestTarget::Linux { config, .. } = &target
    {
        let config = Box::pin(client.config(cx, &manifest, config)).await?;
        if is_wasm(&parse(&config)?) {
            platform = ImagePlatform::Wasm;
        }
    }
    if wanted.is_some_and(|it| it != platform) {
        return Err(ApiError::not_found(format!(
            "no matching manifest for that platform in {text}"
        )));
    }

    let old_id = cx.with(|cx, _| {
        Some(image_id(
            cx,
            &images::find(cx.config.current(), &name)?.digest,
        ))
    });

    let manifest_digest = digest_text(&sha256(&[&manifest.bytes]));
    exchange.start_stream(JSON_CONTENT_TYPE);
    exchange.write_json(cx, &pull_heading(&text)).await?;

    let received = client.received.clone();
    let task = cx.start_subtask(IMAGE_TIMEOUT, async move |mut cx: TaskContext| {
        let storing = client.store(
            &mut cx,
            &author.change,
            name,
            &manifest,
            target,
            author.user,
        );
        Box::pin(storing).await
    });
    let image = follow(cx, exchange, task, &layers, &received).await?;

    let status = if old_id == Some(cx.with(|cx, _| image_id(cx, &image.digest))) {
        UP_TO_DATE
    } else {
        "Downloaded newer image"
    };
    wait_for_copy(cx, exchange, &image).await?;
    write_result(cx, exchange, &manifest_digest, status, &text).await
}

async fn write_result(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    manifest_digest: &str,
    status: &str,
    name: &str,
) -> Result<(), ApiError> {
    write_status(cx, exchange, &format!("Digest: {manifest_digest}")).await?;
    write_status(cx, exchange, &format!("Status: {status} for {name}")).await
}

/// Reports the progress of the layers until the download `task` ends. The task runs by itself, so a client that stops
/// reading does not hold up the download.
async fn follow(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    task: Receiver<Result<Image, Failure>>,
    layers: &[Blob],
    received: &ReceivedBytes,
) -> Result<Image, ApiError> {
    let mut reported = alloc::vec![0; layers.len()];
    let mut is_done = false;
    while !is_done {
        cx.sleep(PROGRESS_INTERVAL).await;
        is_done = task.is_ready();
        for (layer, reported) in layers.iter().zip(&mut reported) {
            let bytes = received.borrow().get(&layer.digest).copied().unwrap_or(0);
            if bytes > *reported {
                *reported = bytes;
                exchange
                    .write_json(cx, &layer_progress(&layer.digest, bytes, layer.size))
                    .await?;
            }
        }
    }

    let image = task.await.map_err(Failure::from)??;
    for (layer, bytes) in layers.iter().zip(reported) {
        let status = if bytes == 0 {
            "Already exists"
        } else {
            "Pull complete"
        };
        exchange
            .write_json(cx, &layer_status(&layer.digest, status))
            .await?;
    }
    Ok(image)
}

/// Handles `docker login` by checking the password with the registry. Nothing is stored: the client keeps the password,
/// and sends it with each pull.
pub(super) async fn log_in(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
) -> Result<Value, ApiError> {
    ImageAuthor::authorize(cx, exchange)?;
    let auth = exchange.json(cx).await?;
    let login = login_of(&auth)?.ok_or_else(|| ApiError::bad_request("missing username"))?;
    let mut client = new_client(cx, exchange)?;
    client.set_login(&login);
    let result = client.check_login(cx, server_of(&auth)?).await;
    if matches!(client.transport.refusal, Some(401 | 403)) {
        return Err(ApiError::new(
            StatusCode::UNAUTHORIZED,
            "unauthorized: incorrect username or password",
        ));
    }
    result?;
    Ok(json!({"Status": "Login Succeeded", "IdentityToken": ""}))
}

pub(super) async fn inspect(
    cx: &mut TaskContext,
    exchange: &Exchange,
    text: &str,
) -> Result<Value, ApiError> {
    ImageAuthor::authorize(cx, exchange)?;
    let (mut client, reference) = connect(cx, exchange, text).await?;
    let manifest = find(cx, &mut client, &reference).await?;
    let document = parse(&manifest.bytes)?;
    let entries = document["manifests"].as_array().into_iter().flatten();
    let mut platforms = Vec::from_iter(entries.filter_map(|it| it.get("platform")).cloned());
    if let Ok(ManifestTarget::Linux { config, .. }) = parse_manifest(&manifest.bytes) {
        let config = parse(&client.config(cx, &manifest, &config).await?)?;
        platforms.push(json!({"os": config["os"], "architecture": config["architecture"]}));
    }
    let digest = digest_text(&sha256(&[&manifest.bytes]));
    let descriptor =
        json!({"mediaType": document["mediaType"], "digest": digest, "size": manifest.bytes.len()});
    Ok(json!({"Descriptor": descriptor, "Platforms": platforms}))
}
