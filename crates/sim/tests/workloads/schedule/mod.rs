//! Tests the cluster scheduler in whole kernels.

mod application;
mod compose;
mod compose_ports;
mod compose_updates;
mod cut_off;
mod directory;
mod docker_networks;
mod docker_volumes;
mod fsck;
mod health;
mod kernels;
mod logs;
mod migration;
mod needs_compose_corpus;
mod outage;
mod packing;
mod pauses;
mod ports;
mod recovery;
mod sharing;
mod shell_projects;
mod thin_volumes;
mod timeline;
mod views;
