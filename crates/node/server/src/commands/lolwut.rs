//! `LOLWUT`: generative art.

use std::fmt::Write;

use slotward_commands::{Arg, CmdError, Command, Flags, Group, parse_integer};
use slotward_engine::commands::call::{CommandResult, Handler, NodeCall, NodeCommand};
use slotward_engine::commands::rows::row;
use slotward_types::REDIS_VERSION;

/// The command table rows of this module.
pub(crate) const COMMANDS: &[NodeCommand] = &[NodeCommand::new(
    Command {
        args: &[
            Arg::integer("version").token("VERSION").optional(),
            Arg::integer("size").optional().multiple(),
        ],
        ..row(
            "lolwut",
            -1,
            Flags::READ.union(Flags::FAST),
            Group::Server,
            "5.0.0",
            "Draws a random pattern and shows the version.",
        )
    },
    Handler::Immediate(lolwut),
)];

const WIDTH: usize = 64;
const HEIGHT: usize = 16;

fn lolwut(call: &mut NodeCall<'_>) -> CommandResult {
    let has_version = call.is_word(1, "VERSION") && call.argv.len() > 2;
    let sizes = call.argv.from(if has_version { 3 } else { 1 });
    let size = |index: usize, default: usize, max: usize| match sizes.get(index) {
        None => Ok(default),
        Some(word) => parse_integer(word)
            .map(|size| usize::try_from(size).unwrap_or(0).clamp(1, max))
            .ok_or(CmdError::NotAnInteger),
    };
    let width = size(0, WIDTH, 256)?;
    let height = size(1, HEIGHT, 64)?;
    let seed = call.worker.random.borrow_mut().next_u64();
    let text = format!(
        "{}\nSlots, some of them taken. Redis ver. {REDIS_VERSION}\n",
        draw_picture(width, height, seed)
    );
    call.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

/// Draws the interference pattern of two waves. Higher amplitudes are darker.
fn draw_picture(width: usize, height: usize, seed: u64) -> String {
    const SHADES: [char; 5] = ['·', '░', '▒', '▓', '█'];
    let seed_fraction = |shift: u32| f64::from((seed >> shift) as u16) / f64::from(u16::MAX);
    let slow = 0.05 + seed_fraction(0) * 0.1;
    let fast = 0.2 + seed_fraction(16) * 0.3;
    let phase = seed_fraction(32) * 6.3;
    let skew = seed_fraction(48) * 0.6;
    let mut out = String::new();
    for y in 0..height {
        for x in 0..width {
            let x = x as f64;
            let y = y as f64 * 2.0;
            let wave =
                (x * slow + y * fast * skew + phase).sin() + (y * slow * 2.0 - x * fast).cos();
            let shade = ((wave + 2.0) / 4.0 * SHADES.len() as f64) as usize;
            out.push(SHADES[shade.min(SHADES.len() - 1)]);
        }
        let _infallible = writeln!(out);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn picture_has_requested_size() {
        for seed in [0, 1, u64::MAX, 0x1234_5678_9abc_def0] {
            let picture = draw_picture(7, 3, seed);
            assert_eq!(picture.lines().count(), 3);
            assert!(picture.lines().all(|line| line.chars().count() == 7));
        }
    }
}
