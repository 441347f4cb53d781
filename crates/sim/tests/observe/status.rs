//! `status` stays short, however much is wrong.

use rayos_base::time::Duration;
use rayos_sim::{Settings, TextScreen, World};

use crate::assert_contains;

#[test]
fn many_long_problems_fit_ten_lines_of_sixty_columns() {
    let mut world = World::single(Settings {
        command_line: "shell=framed speed=9 keymap=xx".into(),
        screen_columns: Some(60),
        ..Settings::default()
    });
    let measurement = "m".repeat(48);
    for number in 0..12 {
        let line = format!("monitor add a-rather-long-name-{number} {measurement} absent critical");
        world.exec_ok(0, &line);
    }
    world.run_for(Duration::from_secs(11));
    world.machine(0).screen.as_mut().unwrap().feed(b"status\r");
    world.wake(0);
    world.run_for(Duration::from_millis(100));

    let mut screen = TextScreen::new(60);
    screen.feed(&world.machine(0).screen.as_mut().unwrap().take_output());
    let text = screen.text();
    let (_, answer) = text.split_once("rayos> status\n").expect(&text);
    let (answer, _) = answer.split_once("rayos>").expect(&text);
    assert_contains(answer, "12 firing");
    assert_contains(answer, "13 more");
    assert!(answer.lines().count() <= 10, "{answer}");
}
