//! `user certificate`: the credentials for the Docker API over TLS.

use super::Lookup;
use super::tls::PORT;
use crate::certificates::issue_to_user;
use crate::net::network::Network;
use crate::security::commands::user::{TOKEN_LIFETIME, edit_user, expiry_after};
use crate::security::users::{NEVER, SecretHash, User};
use crate::subsystem::*;
use crate::workloads::containers::images::archive::{HEADER_BYTES, TarHeader};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::options::{OptionSpec, parse_options};
use rayos_base::quantity::parse_duration;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_config::Configuration;
use rayos_docker::system::context_metadata;

const NAME: Argument = required("NAME", ArgumentKind::Text);

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "user",
    actions! {
        "certificate list" [] "list the certificates for Docker and when they expire", AUDIT, read_only(list);
        "certificate create" [NAME, options_of!(OPTIONS)]
            "create a certificate for Docker; by SSH, pipe it into docker context import", ADMINISTER, mutating(create);
        "certificate delete" [NAME, required("ID", ArgumentKind::Text)]
            "delete a certificate and end its connections", ADMINISTER, mutating(delete);
    },
)];

struct ContextOptions {
    lifetime: Option<Duration>,
    host: Option<String>,
    port: u16,
}

const OPTIONS: &[OptionSpec<ContextOptions>] = choices! { it, word;
    "--expires TIME" "how long the certificate lasts, or never; by default 30d",
        "a time such as 30d, or never" =>
        it.lifetime = if word == NEVER { None } else { Some(parse_duration(word)?) };
    "--host HOST" "where the context connects; by default the cluster's address, or this node's",
        "a name or an address" => it.host = Some(word.into());
    "--port PORT" "the port of the context, if another one is forwarded to 2376",
        "a port" => it.port = word.parse().ok()?;
};

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("certificates", columns![user id expires]);
    for (name, user) in cx.config.current().all::<User>() {
        for (hash, expires) in &user.certificates {
            table.row(cells! { name, &*hash.id(), expires.as_str() });
        }
    }
    Ok(())
}

fn create(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.arguments[0]);
    let mut options = ContextOptions {
        lifetime: Some(TOKEN_LIFETIME),
        host: None,
        port: PORT,
    };
    parse_options(call.rest(), &[OPTIONS], &mut options)?;

    let expires = expiry_after(options.lifetime, cx)?;
    let host = options.host.unwrap_or_else(|| default_host(cx));
    let metadata = context_metadata(&name, &host, options.port).to_string();

    let change = ConfigChange::by_caller(call, cx);
    Ok(CommandOutcome::wait(
        CONFIGURE_TIMEOUT,
        async move |mut task| {
            let (issued, roots) = issue_to_user(&mut task, name.clone(), &host).await?;
            let hash = SecretHash(issued.fingerprint);
            let mut edit = |config: &mut Configuration, _: &KernelContext| {
                let mut user = User::find(config, &name)?;
                user.certificates.insert(hash, expires.clone());
                config.put(&name, &user);
                // Return an empty message. `commit` prints the message, which would corrupt the tar archive that this
                // command writes to the same output.
                Ok(String::new())
            };
            change.commit(&mut task, &mut edit).await?;

            let files = [
                ("ca.pem", roots),
                ("cert.pem", issued.pem),
                ("key.pem", issued.key_pem),
            ];
            match task.pipe() {
                Ok(pipe) => pipe
                    .borrow_mut()
                    .output
                    .extend(context_archive(&metadata, &files)?),
                Err(_) => task.with_report(|report| show_files(&files, report)),
            }
            Ok(())
        },
    ))
}

fn default_host(cx: &KernelContext) -> String {
    let stack = cx.get::<Network>().stack();
    let floating = stack.cluster.for_nodes().first().copied();
    let address = floating.or_else(|| stack.addresses().next());
    address.map_or_else(|| "localhost".into(), |it| it.to_string())
}

/// Returns the tar that `docker context import` reads.
fn context_archive(metadata: &str, files: &[(&str, String)]) -> Result<Vec<u8>, Failure> {
    let mut archive = Vec::new();
    append_file(&mut archive, "meta.json", metadata)?;
    for (name, text) in files {
        append_file(&mut archive, &format!("tls/docker/{name}"), text)?;
    }
    archive.resize(archive.len() + 2 * HEADER_BYTES, 0);
    Ok(archive)
}

fn append_file(archive: &mut Vec<u8>, path: &str, text: &str) -> Result<(), Failure> {
    let header = TarHeader::encode_file(path, text.len() as u64);
    archive.extend(header.ok_or("a file does not fit the archive")?);
    archive.extend_from_slice(text.as_bytes());
    archive.resize(archive.len().next_multiple_of(HEADER_BYTES), 0);
    Ok(())
}

fn show_files(files: &[(&'static str, String)], report: &mut Report) {
    for (name, text) in files {
        let mut block = report.text(name);
        for line in text.lines() {
            block.line(line);
        }
    }
}

fn delete(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let id = call.excerpt(1);
    edit_user(call, cx, move |user| {
        let hash = user.certificates.keys().find(|it| id == *it.id().as_str());
        let hash = *hash.ok_or("no such certificate; see user certificate list")?;
        user.certificates.remove(&hash);
        Ok(format!("revoked {id}"))
    })
}
