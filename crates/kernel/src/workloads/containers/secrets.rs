//! Secrets: values that programs read in `/run/secrets` and no command shows.
//!
//! A secret's value never appears on a command line, because commands are recorded in the history and the audit trail.
//!
//! Limits: `CONTAINER_SECRETS_MAX`, each of `SECRET_BYTES_MAX`.

use super::images::layers;
use super::images::{ImageResource, command_task, image_with_digest};
use super::runtime::ProgramError;
use super::service::resource::remove_everywhere;
use super::service::{all_containers, all_services};
use super::{Containers, Lookup};
use crate::security::users::{Scope, outside_limits};
use crate::storage::Storage;
use crate::storage::commands::files;
use crate::subsystem::*;
use crate::workloads::name::{self, Name};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_base::report::Report;
use rayos_base::sorted::SortedMap;
use rayos_config::{Base64Bytes, Claim, Configuration, Kind, Resource, ResourceError};
use rayos_service_spec::mounts::SecretMount;
use rayos_service_spec::project::ProjectName;
use rayos_wasi::{InodeContent, InodeId, WasiContext};
use serde::{Deserialize, Serialize};

limits! {
    /// The maximum number of secrets. Secrets are stored in the configuration, whose size limit may allow fewer long
    /// ones.
    CONTAINER_SECRETS_MAX = 256;
}

/// Maximum size of a secret. It is large enough for a 4096-bit RSA key in PEM format.
pub const SECRET_BYTES_MAX: usize = 4096;
const NAME: Argument = required("NAME", ArgumentKind::Text);

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "containers",
    actions! {
        "secrets" [] "list secrets, without their values", AUDIT, read_only(list);
        "secrets create" [NAME, required("FILE", ArgumentKind::File)]
            "store a file as a secret; put FILE TEXT writes one", ADMINISTER_FROM_FILE, mutating(create);
        "secrets receive" [NAME] "store the standard input or an HTTP upload as a secret", ADMINISTER, mutating(create);
        "secrets delete" [NAME] "delete a secret that no container uses", ADMINISTER, mutating(remove);
    },
)];

#[derive(Serialize, Deserialize)]
pub(crate) struct Secret {
    pub value: Base64Bytes,
}

impl Resource for Secret {
    const KIND: Kind = Kind::named("secret").overridable().secret();

    fn claims(&self) -> Vec<Claim> {
        [Claim::new("secrets", CONTAINER_SECRETS_MAX, 1)].into()
    }
}

pub(crate) fn value(config: &Configuration, name: &str) -> Result<Vec<u8>, ProgramError> {
    match config.get::<Secret>(name) {
        Some(secret) => Ok(secret.value.0),
        None => Err(format!("no secret named {name}; see containers secrets")),
    }
}

/// Returns the file name and the value of each of the secrets.
pub(super) fn files(
    config: &Configuration,
    mounts: &[SecretMount],
) -> Result<Vec<(String, Vec<u8>)>, ProgramError> {
    let read = |mount: &SecretMount| Ok((mount.file.clone(), value(config, &mount.name)?));
    mounts.iter().map(read).collect()
}

/// Copies the named secrets into a WebAssembly program's private in-memory files.
pub(super) fn inject(
    config: &Configuration,
    mounts: &[SecretMount],
    wasi: &mut WasiContext,
) -> Result<(), ProgramError> {
    if mounts.is_empty() {
        return Ok(());
    }
    let now = wasi.wall_time_ns();
    let mut create = |folder, name: &str, content| {
        let created = wasi.files.create(folder, name, content, now);
        created.map_err(|_| "no memory for its secrets")
    };
    let empty = || InodeContent::Directory(BTreeMap::new());
    let run = create(InodeId::ROOT, "run", empty())?;
    let folder = create(run, "secrets", empty())?;
    wasi.secrets = files(config, mounts)?;
    for (file, value) in &wasi.secrets {
        create(folder, file, InodeContent::File(value.clone()))?;
    }
    Ok(())
}

pub(super) fn usage(config: &Configuration) -> Usage {
    usage!(CONTAINER_SECRETS_MAX, used: config.of_kind(Secret::KIND).len())
}

pub(super) fn check(config: &Configuration) -> Result<(), ResourceError> {
    match config
        .of_kind(Secret::KIND)
        .keys()
        .nth(CONTAINER_SECRETS_MAX)
    {
        Some(name) => Err(config.error::<Secret>(
            name,
            format_args!("too many secrets (at most {CONTAINER_SECRETS_MAX}); remove one"),
        )),
        None => Ok(()),
    }
}

/// Returns, for each secret, the kind and the name of every container, service and image in the cluster that uses it.
fn users(
    config: &Configuration,
    cx: &KernelContext,
) -> SortedMap<String, Vec<(&'static str, Name)>> {
    let pull_secrets = &cx.get::<Containers>().layers.pull_secrets;
    let containers = all_containers(config)
        .into_iter()
        .map(|it| ("container", it));
    let mut users = SortedMap::<String, Vec<_>>::new();
    for (kind, user) in containers.chain(all_services(config).map(|it| ("service", it))) {
        for secret in &user.spec.mounts.secrets {
            users
                .entry(secret.name.as_str().into())
                .or_default()
                .push((kind, user.name.clone()));
        }
        // A service keeps its image when the image's name is removed, or is given to a newer image.
        if let Some(secret) = pull_secrets.get(&user.digest)
            && image_with_digest(config, user.digest).is_none()
        {
            let known = users.entry(secret.clone()).or_default();
            known.push(("image of", user.name.clone()));
        }
    }
    for (name, image) in config.all::<ImageResource>() {
        if let Some(secret) = image.secret {
            users
                .entry(secret)
                .or_default()
                .push(("image", Name::truncated(name)));
        }
    }
    users
}

/// Checks that the secret `name` may be overwritten by an account that is limited to certain projects. `members` are
/// the names of the services in those projects. Overwriting is allowed if nothing uses the secret, or if at least one
/// of those services does.
fn check_replaces(
    config: &Configuration,
    cx: &KernelContext,
    name: &str,
    members: &[String],
) -> Result<(), Failure> {
    let is_member = |(kind, user): &(&str, Name)| {
        *kind != "image" && members.iter().any(|it| it == user.as_str())
    };
    let users = users(config, cx);
    if let Some(users) = users.get(name)
        && let Some((kind, user)) = users.first()
        && !users.iter().any(is_member)
    {
        return Err(
            format!("the secret {name} is used by the {kind} {user}; choose another name").into(),
        );
    }
    Ok(())
}

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let users = users(cx.config.current(), cx);
    let mut table = report.table("secrets", columns![secret encrypted used_by]);
    let is_encrypted = cx.get::<Storage>().is_encrypted();
    for name in cx.config.current().of_kind(Secret::KIND).into_keys() {
        let users = Vec::from_iter(
            users
                .get(name)
                .into_iter()
                .flatten()
                .map(|(_, user)| user.as_str()),
        );
        table.row(
            cells! { name, if is_encrypted { "yes" } else { "no" }, users.join(" ").as_str() },
        );
    }
    Ok(())
}

fn name_of(call: &Call, cx: &KernelContext) -> Result<Name, Failure> {
    let name = call.text(0).and_then(name::parse).ok_or_else(|| {
        Failure::malformed(format_args!(
            "invalid name; expected at most 32 letters, digits, - or _"
        ))
    })?;

    // A user who is limited to certain projects may only name secrets of those projects. Committing the change would
    // refuse any other name too. But other checks run before the commit, and their errors could tell the user which
    // services use somebody else's secret. So refuse the name now.
    let scope = Scope::of(cx, call.subject);
    if scope.user_with_projects().is_some_and(|it| !it.owns(&name)) {
        return Err(outside_limits("secret", &name));
    }
    Ok(name)
}

fn create(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = name_of(call, kernel)?;
    let path: Box<str> = call.text(1).unwrap_or(files::STDIN).into();
    let change = ConfigChange::by_caller(call, kernel);
    let scope = Scope::of(kernel, call.subject);
    command_task(async move |mut cx| {
        let value = files::read_file(&mut cx, &path, SECRET_BYTES_MAX).await?;
        cx.wait_until(files::is_storage_ready).await;
        let mut edit = |config: &mut Configuration, kernel: &KernelContext| {
            if scope.user_with_projects().is_some() {
                check_replaces(config, kernel, &name, &visible_services(config, &scope))?;
            }
            put(config, &name, &value);
            Ok(describe_stored(kernel, &name))
        };
        Ok(change.commit(&mut cx, &mut edit).await?)
    })
}

fn visible_services(config: &Configuration, scope: &Scope) -> Vec<String> {
    let own = all_services(config).filter(|service| {
        let project = service.project();
        scope.sees(project.map(ProjectName::as_str))
    });
    own.map(|it| String::from(it.name.as_str())).collect()
}

fn put(config: &mut Configuration, name: &str, value: &[u8]) {
    let value = Base64Bytes(value.into());
    remove_everywhere(config, Secret::KIND, name);
    config.put(name, &Secret { value });
}

fn describe_stored(cx: &KernelContext, name: &str) -> String {
    if cx.get::<Storage>().is_encrypted() {
        format!("stored secret {name}")
    } else {
        format!("stored secret {name} in clear text: this node has no encrypted disk")
    }
}

fn remove(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = name_of(call, cx)?;
    let change = ConfigChange::by_caller(call, cx);
    command_task(async move |mut cx| {
        // Only an image's file names its secret for certain.
        layers::read_programs(&mut cx).await;

        let mut edit = |config: &mut Configuration, kernel: &KernelContext| {
            value(config, &name)?;
            let users = users(config, kernel);
            if let Some((kind, user)) = users.get(name.as_str()).and_then(|it| it.first()) {
                return Err(
                    format!("{name} is used by the {kind} {user}; remove that first").into(),
                );
            }
            config.remove::<Secret>(&name);
            Ok(format!("removed secret {name}"))
        };
        Ok(change.commit(&mut cx, &mut edit).await?)
    })
}
