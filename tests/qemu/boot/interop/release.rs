//! A release is reproducible, and boots with the commands of its guide.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rayos_tests::book::Document;
use rayos_tests::lab::pcs::{SSH_OPTIONS, WITHIN, retry};
use rayos_tests::lab::transient::{NotYet, ensure_yet};
use rayos_tests::lab::{Lab, shell};
use rayos_tests::{poll, xtask_binary};
use xtask::image::{Bundle, update};
use xtask::kernel::{self, BuildProfile};
use xtask::process::{self, KillOnDrop};
use xtask::release::{self, CHECKSUMS_FILE, UpdateKey, VERSION};
use xtask::workspace::{self, TempDir};

const SECRET: [u8; 32] = [7; 32];
const BUILD_TIMEOUT: Duration = Duration::from_secs(3 * 3600);
const PROMPT: &str = "rayos>";
const CODE_LENGTH: usize = 8;

/// Packs the kernel under test, and returns the checksums.
fn pack(directory: &Path) -> Result<String> {
    let kernel = kernel::ensure_built(BuildProfile::Release)?;
    release::pack(
        &kernel,
        &Bundle::default(),
        &UpdateKey::Secret(SECRET),
        directory,
    )?;
    Ok(fs::read_to_string(directory.join(CHECKSUMS_FILE))?)
}

/// Like `pack`, but as the workflow does it: the secret key is used only afterwards.
fn pack_and_sign(directory: &Path) -> Result<String> {
    let kernel = kernel::ensure_built(BuildProfile::Release)?;
    let public = UpdateKey::Public(update::key_setting(&SECRET).replace("update-key=", ""));
    release::pack(&kernel, &Bundle::default(), &public, directory)?;
    let scratch = TempDir::new()?;
    let key_file = scratch.path().join("key");
    fs::write(&key_file, SECRET)?;
    let mut sign = Command::new(workspace::root().join("xtask/release/sign-update.sh"));
    process::checked_output(sign.arg(directory).arg(key_file), WITHIN)?;
    Ok(fs::read_to_string(directory.join(CHECKSUMS_FILE))?)
}

/// The guide's first block that contains `part`, as a script.
fn guide_script(part: &str) -> Result<String> {
    let blocks = Document::read("docs/guide/download.md").blocks();
    let mut scripts = blocks.iter().map(|it| it.content().replace("$ ", ""));
    let script = scripts.find(|it| it.contains(part));
    script.with_context(|| format!("the guide has no command with {part}"))
}

/// A terminal in which one of the guide's QEMUs runs.
struct Terminal {
    qemu: KillOnDrop,
    log: PathBuf,
}

impl Terminal {
    fn open(lab: &Lab, part: &str, node: u8) -> Result<Terminal> {
        let script = guide_script(part)?.replace("qemu-system", "exec qemu-system");
        let log = workspace::new_serial_log()?;
        let mut command = lab.namespace().command("sh")?;
        command
            .arg("-ec")
            .arg(script)
            .current_dir(lab.scratch_dir().path())
            .env("N", node.to_string())
            .stdin(Stdio::piped())
            .stdout(File::create(&log)?);
        let qemu = process::spawn_long_lived(command)?;
        Ok(Terminal { qemu, log })
    }

    /// Waits for a prompt after `marker`, and returns the output between them. Skips the first `start` bytes.
    fn wait_for_prompt(&mut self, start: usize, marker: &str) -> Result<String> {
        let what = format!("{marker:?} and a prompt in {}", self.log.display());
        poll::until(&what, WITHIN, || {
            ensure!(self.qemu.0.try_wait()?.is_none(), "QEMU has ended");
            let bytes = fs::read(&self.log)?;
            let text = String::from_utf8_lossy(&bytes[start..]);
            let (_, rest) = text.split_once(marker).unwrap_or_default();
            Ok(rest
                .rsplit_once(PROMPT)
                .map(|(output, _)| output.to_string()))
        })
    }

    /// Types a line, and returns its output after `marker`.
    fn run(&mut self, line: &str, marker: &str) -> Result<String> {
        let start = fs::read(&self.log)?.len();
        let keyboard = self.qemu.0.stdin.as_mut().context("no input")?;
        write!(keyboard, "{line}\r")?;
        self.wait_for_prompt(start, marker)
    }

    /// Waits for the boot, and runs a command that erases a disk.
    fn confirm(&mut self, line: &str, success: &str) -> Result<()> {
        self.wait_for_prompt(0, "")?;
        let code = retry(line, || {
            let plan = self.run(line, "\n")?;
            let (_, rest) = plan.split_once(&format!("{line} ")).unwrap_or_default();
            let code = rest.get(..CODE_LENGTH).map(str::to_string);
            code.context(plan).context(NotYet)
        })?;
        self.run(&format!("{line} {code}"), success).map(drop)
    }

    /// Repeats a line until its output has `part`.
    fn run_until(&mut self, line: &str, part: &str) -> Result<()> {
        retry(line, || {
            let output = self.run(line, "\n")?;
            ensure_yet(output.contains(part), &output)
        })
    }

    fn add_ssh_key(&mut self, lab: &Lab) -> Result<()> {
        let key = shell(lab, "ssh-keygen -qN '' -t ed25519 -f key; cat key.pub")?;
        retry("a login", || {
            self.run(&format!("ssh add {}", key.trim()), "\n")?;
            ssh(lab, 1, "version").map(drop)
        })
    }
}

fn ssh(lab: &Lab, node: u8, line: &str) -> Result<String> {
    shell(
        lab,
        &format!("ssh {SSH_OPTIONS} -p 222{node} 127.0.0.1 {line}"),
    )
}

#[test]
#[ignore = "it packs a release twice"]
fn a_release_packs_the_same_twice_installs_and_boots_its_update() -> Result<()> {
    let lab = Lab::new()?;
    let download = TempDir::new()?;
    let again = TempDir::new()?;
    assert_eq!(pack(download.path())?, pack_and_sign(again.path())?);
    shell(&lab, &format!("mv '{}'/* .", download.path().display()))?;
    shell(&lab, &guide_script("sha256sum")?)?;

    Terminal::open(&lab, "id=stick", 1)?.confirm("install disk0", "installed RayOS")?;
    let mut node = Terminal::open(&lab, "if=virtio,file=disk", 1)?;
    node.wait_for_prompt(0, "")?;
    node.run_until("cluster status", "cluster create")?;
    node.run("cluster create", "\n")?;
    node.add_ssh_key(&lab)?;
    retry("a token", || ssh(&lab, 1, "user token create admin"))?;
    shell(&lab, "curl -fsS -o page http://localhost:8081/")?;
    shell(
        &lab,
        &format!("scp {SSH_OPTIONS} -P 2221 rayos.update 127.0.0.1:"),
    )?;
    ssh(&lab, 1, "update install rayos.update")?;

    node.run("reboot", &format!("RayOS {VERSION} ("))?;
    let status = format!("update status | where name={VERSION}");
    retry(&status, || {
        let kernel = node.run(&status, "\n")?;
        // Only the loader begins a trial. The kernel ends it after some seconds.
        let has_booted = kernel.contains("on trial") || kernel.contains("confirmed");
        ensure_yet(has_booted, &kernel)
    })
}

#[test]
#[ignore = "it boots several machines"]
fn three_plain_qemus_form_a_cluster() -> Result<()> {
    let lab = Lab::new()?;
    pack(lab.scratch_dir().path())?;
    let _hub = Terminal::open(&lab, "-M none", 0)?;
    retry("the key", || {
        shell(&lab, "test -s cluster.key").context(NotYet)
    })?;
    let mut nodes = Vec::new();
    for number in 1..=3 {
        let mut node = Terminal::open(&lab, "-kernel", number)?;
        node.confirm("storage format disk0", "formatted")?;
        nodes.push(node);
    }
    nodes[0].run_until("kv set greeting hello", "OK")?;
    nodes[0].add_ssh_key(&lab)?;
    let value = retry("a read", || ssh(&lab, 3, "kv get greeting"))?;
    assert_eq!(value.trim(), "hello");
    Ok(())
}

/// Runs `xtask release` in a checkout, and returns the checksums.
fn build(mut xtask: Command, checkout: &Path) -> Result<String> {
    let scratch = TempDir::new()?;
    fs::write(scratch.path().join("key"), SECRET)?;
    xtask
        .current_dir(scratch.path())
        .env("CARGO_MANIFEST_DIR", checkout)
        .args(["release", "--update-key", "key", "--output", "dist"]);
    process::checked_output(&mut xtask, BUILD_TIMEOUT)?;
    Ok(fs::read_to_string(
        scratch.path().join("dist").join(CHECKSUMS_FILE),
    )?)
}

#[test]
#[ignore = "it builds the optimised kernel and the compiler twice"]
fn two_checkouts_give_the_same_release() -> Result<()> {
    let scratch = TempDir::new()?;
    let copy = scratch.path().join("copy");
    // The copy gets the uncommitted changes, and the Linux kernel that `doctor` asks for.
    let script = r#"git clone -q . "$0"; git diff --binary HEAD | git -C "$0" apply --allow-empty
        mkdir -p "$0/target/xtask"; ln -s "$1/linux" "$0/target/xtask""#;
    let mut clone = Command::new("sh");
    clone
        .current_dir(workspace::root())
        .args(["-ec", script])
        .arg(&copy)
        .arg(workspace::cache_root());
    process::checked_output(&mut clone, WITHIN)?;

    let here = Command::new(xtask_binary::path()?);
    let mut elsewhere = Command::new(xtask_binary::path()?);
    elsewhere
        .env_remove("CARGO_TARGET_DIR")
        .env("CARGO_HOME", scratch.path().join("cargo"))
        .env("TZ", "Asia/Tokyo");
    assert_eq!(build(here, &workspace::root())?, build(elsewhere, &copy)?);
    Ok(())
}
