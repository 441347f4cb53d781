//! A cluster outlives its certificates, its tokens and its histories.

use super::site::{Site, squeeze};
use super::{DAY, START, leap, leap_to, new_year};
use crate::security::ways::{create_token, create_user, http};
use rayos_base::seeds::short_or_long;
use rayos_base::time::Duration;
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::chunks::Chunks;
use rayos_sim::programs;

const NODES: usize = 3;
/// NTP's first era ends in 2036, and signed 32-bit seconds end in 2038.
const LAST_YEAR_OF_UPTIME: u16 = 2039;
/// X.509 changes its format of dates in 2050.
const YEAR_OF_RETURN: u16 = 2051;
/// The time in which nodes regain their leases after a leap.
const RECOVERY: Duration = Duration::from_secs(3);
/// Buffers and the store's log fill and empty, so use is not constant.
const GROWTH_BYTES_MAX: u64 = (NODES as u64) << 20;
const EVENTS: &str = "cluster timeline --service app";
const LOGS: &str = "schedule logs app";

fn leap_to_eve_of(site: &mut Site, year: u16) {
    leap_to(&mut site.lab.world, new_year(year) - RECOVERY);
}

/// Runs past midnight, and checks the yearly job, the service and TLS.
fn begin_year(site: &mut Site) {
    site.lab.world.run_for(RECOVERY);
    // Each run is followed by a visit, and one visit came before the first run.
    let runs = format!("succeeded {}", site.visits);
    site.wait_for(0, "cron show report", &runs);
    site.visit();
    // The first handshake must succeed, although the last certificate has long expired.
    let page = site.lab.run("net fetch https://10.77.0.2/");
    assert!(squeeze(&page).contains("status 200"), "{page}");
}

#[track_caller]
fn expect_login(site: &mut Site, token: &str, status: u16) {
    let request = http("POST /api/v1/version", token, "Content-Length: 0\r\n");
    let stream = site.lab.request(0, 80, &request);
    site.lab.expect_status(stream, status);
}

/// Whether the timeline, the service's log and the metrics still have the first day.
fn remembers_first_day(site: &mut Site) -> [bool; 3] {
    let has_event = site.lab.run(EVENTS).contains("deployed");
    let has_line = site.lab.run(LOGS).contains("visits 1\n");
    let store = &site.lab.world.kernel(0).cx().get::<Chunks>().store;
    let end_ns = (START + DAY).as_nanos();
    let has_metrics = store.list("metrics/").iter().any(|it| it.first_ns < end_ns);
    [has_event, has_line, has_metrics]
}

#[test]
fn a_cluster_works_after_years_of_uptime_and_years_without_power() {
    let site = &mut Site::new(NODES);
    let program = programs::compile("hello").unwrap();
    site.lab.world.put_file(0, "hello.wasm", &program).unwrap();
    site.lab
        .run("cron create report @yearly --image hello.wasm");
    let permanent = create_user(&mut site.lab, "al", "", 1);
    let for_a_month = create_token(&mut site.lab, "al", "30d");
    let for_twenty_years = create_token(&mut site.lab, "al", "7300d");
    let authority = site.lab.run("tls authority");
    expect_login(site, &for_a_month, 200);
    leap(&mut site.lab.world, DAY);
    site.lab.world.run_for(RECOVERY);
    assert_eq!(remembers_first_day(site), [true; 3]);

    leap_to_eve_of(site, 2026);
    begin_year(site);
    expect_login(site, &for_a_month, 401);
    let heap_before = site.heap_bytes();
    let pool_before = site.pool_bytes();
    for year in short_or_long(LAST_YEAR_OF_UPTIME, 2027)..=LAST_YEAR_OF_UPTIME {
        leap_to_eve_of(site, year);
        begin_year(site);
    }
    for (name, before, after) in [
        ("heap", heap_before, site.heap_bytes()),
        ("pool", pool_before, site.pool_bytes()),
    ] {
        assert!(
            after <= before + GROWTH_BYTES_MAX,
            "{name}: from {before} to {after}"
        );
    }
    assert_eq!(remembers_first_day(site), [false; 3]);
    let newest_line = format!("visits {}", site.visits);
    site.wait_for(0, LOGS, &newest_line);
    expect_login(site, &for_twenty_years, 200);

    (0..NODES).for_each(|node| site.lab.world.crash(node));
    leap_to_eve_of(site, YEAR_OF_RETURN);
    (0..NODES).for_each(|node| site.lab.world.restart(node));
    begin_year(site);
    expect_login(site, &for_twenty_years, 401);
    expect_login(site, &permanent, 200);
    assert_eq!(site.lab.run("tls authority"), authority);
    site.wait_for(0, "status problems", "missed a run");
    leap(&mut site.lab.world, DAY);
    site.assert_healthy();
}
