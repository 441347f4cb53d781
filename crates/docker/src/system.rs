//! Docker's formats for the engine as a whole.

use crate::ApiVersion;
use crate::time::rfc3339;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::wall_time::WallTime;
use serde_json::{Value, json};

/// Whether an SSH client runs this command to reach the API. The CLI adds `--host` if its URL has a path.
pub fn is_dial_stdio(line: &str) -> bool {
    let words = line.split_ascii_whitespace().take(8);
    let words = Vec::from_iter(words.map(|word| word.trim_matches(['\'', '"'])));
    matches!(words[..], ["docker", .., "system", "dial-stdio"])
}

/// The file `meta.json` of an archive for `docker context import`.
pub fn context_metadata(user: &str, host: &str, port: u16) -> Value {
    let url = if host.contains(':') {
        format!("tcp://[{host}]:{port}")
    } else {
        format!("tcp://{host}:{port}")
    };
    json!({
        "Metadata": { "Description": format!("{user} on RayOS") },
        "Endpoints": { "docker": { "Host": url, "SkipTLSVerify": false } },
    })
}

/// The whole response to a client whose request is not even parsed.
pub fn refusal(status: &str, message: &str) -> String {
    let body = json!({ "message": message }).to_string();
    let length = body.len();
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    )
}

pub fn version(release: &str, commit: &str) -> Value {
    let details = json!({
        "ApiVersion": ApiVersion::CURRENT.to_string(),
        "MinAPIVersion": ApiVersion::OLDEST.to_string(),
        "GitCommit": commit,
        "GoVersion": "",
        "Os": "linux",
        "Arch": "amd64",
    });
    let mut version = details.clone();
    version["Version"] = release.into();
    version["Platform"] = json!({ "Name": "RayOS" });
    version["Components"] = json!([{ "Name": "Engine", "Version": release, "Details": details }]);
    version
}

/// The whole cluster, as far as the caller may see it.
#[derive(Default)]
pub struct EngineInfo {
    pub id: String,
    pub name: String,
    pub release: &'static str,
    pub time: Option<WallTime>,
    pub running: usize,
    pub paused: usize,
    pub stopped: usize,
    pub images: usize,
    pub nodes: usize,
    /// What the nodes offer to containers.
    pub cpu_percent: u64,
    pub memory_bytes: u64,
}

impl EngineInfo {
    pub fn to_json(&self) -> Value {
        json!({
            "ID": self.id,
            "Name": self.name,
            "ServerVersion": self.release,
            "OperatingSystem": "RayOS",
            "OSType": "linux",
            "Architecture": "x86_64",
            "SystemTime": rfc3339(self.time),
            "Containers": self.running + self.paused + self.stopped,
            "ContainersRunning": self.running,
            "ContainersPaused": self.paused,
            "ContainersStopped": self.stopped,
            "Images": self.images,
            "NCPU": self.cpu_percent.div_ceil(100),
            "MemTotal": self.memory_bytes,
            "Labels": [format!("rayos.nodes={}", self.nodes)],
            "Driver": "rayos",
            "MemoryLimit": true,
            "CpuCfsQuota": true,
            "PidsLimit": true,
            "Debug": false,
            "ExperimentalBuild": false,
            "IndexServerAddress": "https://index.docker.io/v1/",
            "SecurityOptions": [],
            "Plugins": { "Volume": ["local"], "Network": ["bridge", "null"] },
            "Swarm": { "LocalNodeState": "inactive" },
        })
    }
}
