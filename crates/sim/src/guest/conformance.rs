//! Commands that must have the same results with the simulated guest and with Linux. They keep the model true.
//!
//! The node needs the shared path `/mnt/media`, and an image `busybox:1` that has the program `/script`.

pub enum Step {
    /// The command must succeed.
    Run(String),
    /// The command is repeated until its output contains the text.
    WaitFor { line: String, text: &'static str },
}

pub fn steps() -> Vec<Step> {
    vec![
        run(
            "db",
            "--volume records:/data",
            "open /data/1; append; sync; listen 80 hello; whoami 82; print ready; repeat; sleep 1; trap; append; exit 7",
        ),
        logs("db", "0 records"),
        logs("db", "ready"),
        // A peer is reached by its name, and only at a port on which it listens.
        run("web", "", "need db 80; need db 82; need db 81"),
        exit("web", "exit code 1"),
        logs("web", "hello"),
        logs("web", "client=10.78."),
        // A stop keeps even the record that is written after the signal, and never synced.
        command("stop", "db"),
        exit("db", "exit code 7"),
        command("start", "db"),
        logs("db", "2 records"),
        // Without a handler, the first process ignores the signal. Its unsynced record still reaches the server.
        run(
            "deaf",
            "--shared /mnt/media:/media --stop-timeout 1s",
            "open /media/2; append; print written; repeat; sleep 1",
        ),
        logs("deaf", "written"),
        command("stop", "deaf"),
        exit("deaf", "exit code 137"),
        run(
            "greedy",
            "--shared /mnt/media:/media --memory 32M",
            "open /media/2; use 48",
        ),
        exit("greedy", "exit code 137"),
        logs("greedy", "1 records"),
        wait_for(
            "status problems",
            "model-greedy has reached its memory limit",
        ),
    ]
}

fn run(service: &str, options: &str, script: &str) -> Step {
    let process = "--user root --stop-signal SIGTERM --entrypoint /script";
    Step::Run(format!(
        "containers run busybox:1 --project model --name model-{service} --restart no {process} {options} -- '{script}'"
    ))
}

fn command(verb: &str, service: &str) -> Step {
    Step::Run(format!("containers {verb} model-{service}"))
}

fn logs(service: &str, text: &'static str) -> Step {
    wait_for(&format!("containers logs model-{service}"), text)
}

fn exit(service: &str, text: &'static str) -> Step {
    wait_for(&format!("containers list | match model-{service}"), text)
}

fn wait_for(line: &str, text: &'static str) -> Step {
    let line = line.into();
    Step::WaitFor { line, text }
}
