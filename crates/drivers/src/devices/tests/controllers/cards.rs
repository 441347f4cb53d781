//! Links, counters and rings of network cards, and lost interrupts.

use super::*;
use crate::devices::entry::PortView;
use crate::devices::tests::intel_model::{self, Me, PHY_RESETS};
use crate::devices::tests::realtek_model::{self, MISSED};

const I219: u16 = 0x15b8;

fn i219(left_in: LeftIn, me: Me) -> Pc {
    let mut card = IntelCard::new(E1000::I219, left_in);
    card.me = me;
    intel_card(I219, card)
}

impl Pc {
    fn pass_seconds(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        self.until(|pc| pc.now >= end);
    }

    fn port(&self) -> PortView {
        self.view().ports[0]
    }

    fn megabits(&self) -> Option<u16> {
        self.port().info.link_mode.map(|it| it.megabits)
    }

    fn register(&self, offset: usize) -> u32 {
        self.board.lock().0.get(offset)
    }

    fn log_count(&self, text: &str) -> usize {
        let log = &self.board.lock().0.log;
        log.iter().filter(|it| it.contains(text)).count()
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        self.view()
            .visit_degraded(&mut |text, _| warnings.push(text.to_string()));
        warnings
    }

    /// Keeps the device busy, with a pause after each round of work.
    fn work_for_seconds(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            self.load();
            self.run_until_idle();
            self.now = self.now + Duration::from_millis(100);
        }
    }

    fn sleep_millis(&mut self) -> u64 {
        self.devices.prepare_sleep(self.now);
        self.devices
            .next_deadline(self.now)
            .unwrap()
            .since(self.now)
            .as_millis()
    }
}

#[test]
fn a_controller_is_polled_while_its_interrupts_do_not_arrive() {
    let [_, rtl8168h, ..] = realteks();
    let i226 = intel(0x125c, E1000::I225);
    for mut pc in [
        nvme(),
        ahci(),
        scsi(),
        usb_disk_and_keyboard(),
        i226,
        rtl8168h,
    ] {
        pc.work_for_seconds(5);
        pc.pass_seconds(10);
        assert!(pc.warnings().is_empty());
        assert!(pc.view().devices[0].interrupts_count > Some(0));

        pc.board.lock().0.drops_interrupts = true;
        pc.work_for_seconds(6);
        let device = &pc.view().devices[0];
        assert!(
            device.has_fallen_back && device.reason.contains("does not work"),
            "{device:?}"
        );
        assert_eq!(
            (device.interrupts, pc.log_count("is polled")),
            ("polled", 1)
        );
        assert!(pc.warnings()[0].ends_with("is polled, because its interrupt does not work"));
        assert!(pc.sleep_millis() <= 1);
        let start = pc.now;
        pc.assert_works();
        assert!(pc.now.since(start) < Duration::from_millis(50));

        pc.board.lock().0.drops_interrupts = false;
        pc.work_for_seconds(2);
        assert!(pc.warnings().is_empty());
        assert_eq!(pc.log_count("no longer polled"), 1);
    }
}

#[test]
fn a_controller_starts_and_works_though_no_interrupt_ever_arrives() {
    let models: [(u32, usize, Box<dyn Model>); 3] = [
        (0x01_0802, 0, Box::new(Nvme::default())),
        (0x01_0601, 5, Box::new(Ahci)),
        (0x0c_0330, 0, Box::new(Usb::with(vec![DISK.into()]))),
    ];
    for (class, bar, model) in models {
        let board = Board::new(model);
        board.lock().0.drops_interrupts = true;
        let mut pc = Pc::on_board(function(1, 1, class, bar), board);
        pc.pass_seconds(10);
        pc.work_for_seconds(6);

        let device = &pc.view().devices[0];
        assert!(device.has_fallen_back && device.errors == 0, "{device:?}");
        pc.assert_works();
    }
}

#[test]
fn one_lost_interrupt_does_not_make_an_idle_controller_polled() {
    let mut pc = nvme();
    pc.pass_seconds(2);
    pc.board.lock().0.drops_interrupts = true;
    pc.submit(Read, 0, &[1]);
    pc.pass_seconds(6);
    assert_eq!(pc.results, [Ok(())]);
    assert!(!pc.view().devices[0].has_fallen_back);
}

#[test]
fn an_i219_leaves_ulp_and_smbus_with_and_without_the_management_engine() {
    for (left_in, me) in [
        (LeftIn::Ulp, Me::Absent),
        (LeftIn::Ulp, Me::Active),
        (LeftIn::Smbus, Me::Absent),
    ] {
        let mut pc = i219(left_in, me);
        pc.pass_seconds(3);
        assert_eq!((pc.megabits(), pc.register(PHY_RESETS)), (None, 0));
        pc.pass_seconds(5);
        assert_eq!(pc.megabits(), Some(1000), "{left_in:?} {me:?}");
        assert_eq!(pc.register(0xf00) & 0x20, 0, "the semaphore is still held");
        pc.assert_works();
    }
}

#[test]
fn an_i219_with_a_link_is_left_alone_and_the_management_engine_knows_of_its_driver() {
    let mut pc = i219(LeftIn::Order, Me::Active);
    pc.pass_seconds(60);
    assert_eq!(
        [intel_model::NEGOTIATIONS, PHY_RESETS].map(|it| pc.register(it)),
        [0, 0]
    );
    assert_eq!(pc.register(0x18) >> 28, 1);
    pc.devices.shut_down(&mut || pc.now);
    assert_eq!(pc.register(0x18) >> 28, 0);
}

#[test]
fn an_i219_without_a_cable_negotiates_once_and_is_not_reset() {
    let mut card = IntelCard::new(E1000::I219, LeftIn::Order);
    card.has_cable = false;
    let mut pc = intel_card(I219, card);
    pc.pass_seconds(600);
    assert_eq!(
        [intel_model::NEGOTIATIONS, PHY_RESETS].map(|it| pc.register(it)),
        [1, 0]
    );
    assert_eq!(pc.log_count("cannot negotiate"), 0);
    assert!(pc.view().devices[0].reason.contains("no link, status 0x0"));
}

#[test]
fn a_link_that_stays_at_10_megabits_is_used_with_a_warning() {
    let mut pc = i219(LeftIn::WakeOnLan, Me::Stuck);
    pc.pass_seconds(60);
    assert_eq!(pc.log_count("cannot negotiate a link"), 1);
    assert_eq!(
        pc.warnings(),
        ["eth0 runs at 10 Mbit/s, full duplex; check the cable and the switch"]
    );
    pc.assert_works();
}

#[test]
fn a_link_that_wake_on_lan_left_at_10_megabits_is_renegotiated() {
    for (device, mac, megabits) in [
        (I219, E1000::I219, 1000),
        (0x1533, E1000::I82576, 1000),
        (0x125c, E1000::I225, 2500),
    ] {
        let mut pc = intel_card(device, IntelCard::new(mac, LeftIn::WakeOnLan));
        pc.pass_seconds(1);
        assert_eq!(
            (pc.megabits(), pc.port().info.revision),
            (Some(megabits), Some(3))
        );
    }

    for ((device, xid), megabits) in REALTEKS.into_iter().zip([1000, 1000, 2500, 2500]) {
        let mut card = Realtek::new(xid);
        card.has_wake_link = true;
        let mut pc = realtek(device, card);
        pc.assert_works();
        assert_eq!(
            (pc.megabits(), pc.port().info.revision),
            (Some(megabits), Some(xid as u16))
        );

        // A good link is kept.
        pc.devices.reset(at(0, 0, 0), pc.now).unwrap();
        pc.assert_works();
        assert_eq!(pc.register(realtek_model::NEGOTIATIONS), 1);
    }
}

#[test]
fn an_i226_with_a_link_renegotiates_it_without_eee() {
    let mut pc = intel_card(0x125c, IntelCard::new(E1000::I225, LeftIn::Order));
    pc.assert_works();
    assert_eq!(
        [0xe30, 0xe38, intel_model::NEGOTIATIONS].map(|it| pc.register(it)),
        [0, 0, 1]
    );
}

#[test]
fn missed_frames_are_counted_and_what_a_card_does_not_report_is_unknown() {
    let [_, rtl8168h, ..] = realteks();
    // Realtek's counter starts just below its limit.
    for (mut pc, register, value) in [
        (intel(0x125c, E1000::I225), 0x4010, 7),
        (rtl8168h, MISSED, 5),
    ] {
        pc.pass_seconds(3);
        assert_eq!(pc.port().counters.missed_frames, Some(0));
        pc.board.lock().0.set(register, value);
        pc.until(|pc| pc.port().counters.missed_frames == Some(7));
    }

    let PortView { info, counters } = usb(vec![ECM.into()]).port();
    assert!(info.is_link_up);
    assert_eq!(
        (info.link_mode, info.revision, counters.missed_frames),
        (None, None, None)
    );
}

#[test]
fn a_card_holds_a_thousand_frames_while_the_loop_is_busy() {
    let [.., rtl8125d] = realteks();
    for mut pc in [intel(0x125c, E1000::I225), rtl8125d] {
        // The second round wraps around the ring.
        for _ in 0..2 {
            pc.assert_works();
            for _ in 0..1000 {
                pc.send(99);
                let (bus, model) = &mut *pc.board.lock();
                model.step(bus);
            }
            pc.frames.clear();
            pc.tick();
            assert_eq!(pc.frames.len(), 1000);
        }
    }
}
