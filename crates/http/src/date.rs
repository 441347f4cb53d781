//! The `Date` response header, formatted once per second.

use core::fmt;
use rayos_base::fixed::Text;
use rayos_base::time::Instant;
use rayos_base::wall_clock::WallClock;
use rayos_base::wall_time::WallTime;

#[derive(Default)]
pub struct DateLine {
    /// The second that `line` shows; `None` if the time is unknown.
    secs: Option<u64>,
    line: Text<40>,
}

impl DateLine {
    pub fn refresh(&mut self, now: Instant, clock: &WallClock) {
        let time = clock.at(now);
        let secs = time.map(WallTime::as_secs);
        if secs == self.secs {
            return;
        }
        self.secs = secs;
        self.line = match time {
            Some(time) => Text::format(format_args!("Date: {}\r\n", HttpDate(time))),
            None => Text::new(),
        };
    }

    pub fn as_str(&self) -> &str {
        &self.line
    }
}

/// `Sun, 06 Nov 1994 08:49:37 GMT`
pub struct HttpDate(pub WallTime);

impl fmt::Display for HttpDate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const DAYS: [&str; 7] = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"];
        const MONTHS: [&str; 12] = [
            "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
        ];
        let at = self.0.calendar();
        let weekday = DAYS[(self.0.as_secs() / 86_400 % 7) as usize];
        let month = MONTHS[usize::from(at.month) - 1];
        write!(f, "{weekday}, {:02} {month} {} ", at.day, at.year)?;
        write!(f, "{:02}:{:02}:{:02} GMT", at.hour, at.minute, at.second)
    }
}
