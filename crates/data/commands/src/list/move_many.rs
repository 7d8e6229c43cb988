//! `LMOVEM` and `BLMOVEM`: atomic moves of multiple elements.

use slotward_keyspace::{End, Kind};

use super::{SIDES, WRITE_OOM, list_command, parse_side, pop_event, push_event};
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Run};
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};

const KEYS: &[KeySpec] = &[KeySpec::at(1, Access::POP), KeySpec::at(2, Access::ADD)];
const SOURCE: Arg = Arg::key("source");
const DESTINATION: Arg = Arg::key("destination").key_spec(1);
const FROM: Arg = Arg::one_of("wherefrom", SIDES);
const TO: Arg = Arg::one_of("whereto", SIDES);
const COUNT_CLAUSE: Arg = Arg::block(
    "how-many",
    &[
        Arg::one_of(
            "selector",
            &[Arg::integer("count").token("COUNT"), Arg::integer("exactly").token("EXACTLY")],
        ),
        Arg::one_of("ordering", &[Arg::word("obo", "OBO"), Arg::word("bulk", "BULK")]),
    ],
)
.optional();

const fn move_command(name: &'static str, arity: Arity, flags: Flags) -> Command {
    Command {
        keys: KEYS,
        since: "8.10.0",
        complexity: "O(N) with the number of elements moved.",
        ..list_command(name, arity, flags)
    }
}

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        args: &[SOURCE, DESTINATION, FROM, TO, COUNT_CLAUSE],
        summary: "Moves elements from either end of the source list to either end of the destination.",
        run: Run::Data(lmovem),
        script: "> RPUSH {l}1 1 2 3 4\n4\n> LMOVEM {l}1 {l}2 LEFT LEFT COUNT 2 OBO\n1) 2\n2) 1\n\
            > LMOVEM {l}1 {l}2 LEFT LEFT EXACTLY 5 BULK\n(nil)\n\
            > LMOVEM {l}1 {l}2 LEFT RIGHT COUNT 5 BULK\n1) 3\n2) 4\n> LRANGE {l}2 0 -1\n\
            1) 2\n2) 1\n3) 3\n4) 4\n> EXISTS {l}1\n0\n> LMOVEM {l}2 {l}1 RIGHT LEFT\n1) 4\n\
            > LMOVEM {l}0 {l}1 LEFT LEFT\n(nil)\n",
        ..move_command("lmovem", Arity::AtLeast(5), WRITE_OOM)
    },
    Command {
        args: &[SOURCE, DESTINATION, FROM, TO, Arg::double("timeout"), COUNT_CLAUSE],
        summary: "Moves elements between lists, blocking until the source has enough.",
        run: Run::Data(blmovem),
        script: "> RPUSH {l}1 1 2 3\n3\n> BLMOVEM {l}1 {l}2 LEFT LEFT 0 EXACTLY 2 BULK\n1) 1\n2) 2\n\
            > BLMOVEM {l}1 {l}2 LEFT LEFT 0.1 EXACTLY 2 BULK\n(nil)\n\
            > BLMOVEM {l}1 {l}2 LEFT LEFT x\n(error) ERR timeout is not a float or out of range\n",
        ..move_command("blmovem", Arity::AtLeast(6), WRITE_OOM.union(Flags::BLOCKING))
    },
];

/// The elements to move and their resulting order.
#[derive(Debug, Clone, Copy)]
struct MoveOptions {
    from: End,
    to: End,
    count: usize,
    /// Move nothing if there are fewer than `count`.
    exactly: bool,
    /// Order as if moved one at a time, instead of preserving the source order.
    one_by_one: bool,
}

impl MoveOptions {
    /// Parses the list ends and the optional count clause at `index`.
    fn parse(call: &Call<'_>, index: usize) -> Result<MoveOptions, CmdError> {
        let from = parse_side(call, 3)?;
        let to = parse_side(call, 4)?;
        let defaults = MoveOptions { from, to, count: 1, exactly: false, one_by_one: true };
        match call.argv.len() - index {
            0 => return Ok(defaults),
            3 => {}
            _ => return Err(CmdError::Syntax),
        }
        let exactly = call.is_keyword(index, "EXACTLY");
        if !exactly && !call.is_keyword(index, "COUNT") {
            return Err(CmdError::Syntax);
        }
        let one_by_one = call.is_keyword(index + 2, "OBO");
        if !one_by_one && !call.is_keyword(index + 2, "BULK") {
            return Err(CmdError::Syntax);
        }
        let count = call.int(index + 1).ok().and_then(|count| usize::try_from(count).ok());
        let count = count.filter(|count| *count > 0);
        let count = count.ok_or(CmdError::text("ERR count should be greater than 0"))?;
        Ok(MoveOptions { count, exactly, one_by_one, ..defaults })
    }

    /// Moves the elements and replies. Returns false if there are too few.
    fn run(self, call: &mut Call<'_>) -> Result<bool, CmdError> {
        let source = call.key(1);
        let target = call.key(2);
        let len = call.db.list(&source)?.map_or(0, |list| list.len());
        if len == 0 || self.exactly && len < self.count {
            return Ok(false);
        }
        call.db.list(&target)?;
        let limits = &call.settings.limits;
        let count = self.count.min(len);
        let list = call.db.list_mut(&source)?.ok_or(CmdError::NoSuchKey)?;
        call.effects.elements.popped(&source, len, self.from, count);
        let mut moved: Vec<Vec<u8>> =
            std::iter::from_fn(|| list.pop_with(self.from, |item| item.to_vec()))
                .take(count)
                .collect();
        assert_eq!(moved.len(), count, "the list's length is accurate");
        list.shrink(limits);
        // Restore the source order, then derive the destination order.
        if self.from == End::Back {
            moved.reverse();
        }
        if self.one_by_one && self.from == self.to {
            moved.reverse();
        }
        // Push before deleting an emptied source, since both may be the same key.
        let list = call.db.list_or_new(&target)?;
        call.effects.elements.pushed(&target, list.len(), self.to, count);
        match self.to {
            End::Front => moved.iter().rev().for_each(|item| list.push(End::Front, item, limits)),
            End::Back => moved.iter().for_each(|item| list.push(End::Back, item, limits)),
        }
        call.notify(EventClass::LIST, push_event(self.to), target.bytes);
        call.notify(EventClass::LIST, pop_event(self.from), source.bytes);
        if call.db.remove_if_empty(&source) {
            call.effects.elements.emptied(&source);
            call.notify(EventClass::GENERIC, "del", source.bytes);
        }
        call.effects.add_changes(count as u64);
        call.reply.array(count);
        moved.iter().for_each(|item| call.reply.bulk(item));
        Ok(true)
    }
}

fn lmovem(call: &mut Call<'_>) -> Result<(), CmdError> {
    let options = MoveOptions::parse(call, 5)?;
    if !options.run(call)? {
        call.reply.null_array();
    }
    Ok(())
}

fn blmovem(call: &mut Call<'_>) -> Result<(), CmdError> {
    let deadline = call.timeout_seconds(5)?;
    let options = MoveOptions::parse(call, 6)?;
    if options.run(call)? {
        let head = call.argv;
        let count_clause = call.argv.from(6);
        let head = [b"LMOVEM", &head[1], &head[2], &head[3], &head[4]];
        call.effects.propagate(head.into_iter().chain(count_clause.iter()));
    } else {
        call.reply.null_array();
        call.wait_for(1..2, Kind::List, deadline);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::{Node, assert_propagation};

    #[test]
    fn moved_elements_follow_the_requested_order() {
        let mut node = Node::new(1, 1_700_000_000_000);
        for (why, how, reply, source, target) in [
            ("one by one, reversed", "LEFT LEFT COUNT 2 OBO", "2 1", "3 4", "2 1 x y"),
            ("in the original order", "LEFT LEFT COUNT 2 BULK", "1 2", "3 4", "1 2 x y"),
            ("to the other end", "LEFT RIGHT COUNT 2 OBO", "1 2", "3 4", "x y 1 2"),
            ("to the other end, in bulk", "LEFT RIGHT COUNT 2 BULK", "1 2", "3 4", "x y 1 2"),
            ("from the back", "RIGHT LEFT COUNT 2 OBO", "3 4", "1 2", "3 4 x y"),
            ("from the back, reversed", "RIGHT RIGHT COUNT 2 OBO", "4 3", "1 2", "x y 4 3"),
            ("from the back, in bulk", "RIGHT RIGHT COUNT 2 BULK", "3 4", "1 2", "x y 3 4"),
            ("more than there are", "LEFT RIGHT COUNT 9 BULK", "1 2 3 4", "", "x y 1 2 3 4"),
            ("exactly all", "LEFT RIGHT EXACTLY 4 BULK", "1 2 3 4", "", "x y 1 2 3 4"),
            ("without a number", "LEFT RIGHT", "1", "2 3 4", "x y 1"),
        ] {
            node.run("DEL a b");
            node.run("RPUSH a 1 2 3 4");
            node.run("RPUSH b x y");
            assert_eq!(words(&node.run(&format!("LMOVEM a b {how}"))), reply, "{why}");
            assert_eq!(words(&node.run("LRANGE a 0 -1")), source, "{why}");
            assert_eq!(words(&node.run("LRANGE b 0 -1")), target, "{why}");
        }
    }

    /// Extracts the elements of a formatted array reply.
    fn words(reply: &str) -> String {
        let items: Vec<&str> =
            reply.lines().filter_map(|line| line.split_once(") ")).map(|(_, item)| item).collect();
        items.join(" ")
    }

    #[test]
    fn moving_a_list_to_itself_keeps_the_key() {
        let mut node = Node::new(1, 1_700_000_000_000);
        for (why, how, after) in [
            ("in bulk", "LEFT LEFT EXACTLY 2 BULK", "a b c"),
            ("one by one", "LEFT LEFT EXACTLY 2 OBO", "b a c"),
            ("all of them", "LEFT LEFT COUNT 9 OBO", "c b a"),
            ("round", "LEFT RIGHT COUNT 2 BULK", "c a b"),
        ] {
            node.run("DEL l");
            node.run("RPUSH l a b c");
            node.run(&format!("LMOVEM l l {how}"));
            assert_eq!(words(&node.run("LRANGE l 0 -1")), after, "{why}");
        }
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        let mut node = Node::new(1, 1_700_000_000_000);
        node.run("RPUSH a 1 2");
        node.run("SET s x");
        let syntax = "(error) ERR syntax error";
        let wrong = "(error) WRONGTYPE Operation against a key holding the wrong kind of value";
        for (why, command, want) in [
            ("no order", "LMOVEM a b LEFT LEFT COUNT 2", syntax),
            ("missing count", "LMOVEM a b LEFT LEFT COUNT BULK", syntax),
            ("no such order", "LMOVEM a b LEFT LEFT COUNT 2 UP", syntax),
            ("no such end", "LMOVEM a b LEFT UP", syntax),
            (
                "none",
                "LMOVEM a b LEFT LEFT COUNT 0 OBO",
                "(error) ERR count should be greater than 0",
            ),
            (
                "fewer",
                "LMOVEM a b LEFT LEFT EXACTLY -1 OBO",
                "(error) ERR count should be greater than 0",
            ),
            (
                "not an integer",
                "LMOVEM a b LEFT LEFT COUNT x OBO",
                "(error) ERR count should be greater than 0",
            ),
            ("a source of another type", "LMOVEM s a LEFT LEFT", wrong),
            ("a destination of another type", "LMOVEM a s LEFT LEFT", wrong),
            (
                "nothing to move, whatever there is",
                "LMOVEM none s LEFT LEFT EXACTLY 1 BULK",
                "(nil)",
            ),
        ] {
            assert_eq!(node.run(command), want, "{why}");
        }
    }

    #[test]
    fn blmovem_propagates_as_lmovem() {
        assert_propagation(
            "with its numbers",
            &[
                "RPUSH {l}a 1 2 3",
                "BLMOVEM {l}a {l}b LEFT LEFT 0 COUNT 2 OBO",
                "BLMOVEM {l}a {l}b LEFT LEFT 0",
                "BLMOVEM {l}a {l}b LEFT LEFT 0",
            ],
            &[
                "RPUSH {l}a 1 2 3",
                "LMOVEM {l}a {l}b LEFT LEFT COUNT 2 OBO",
                "LMOVEM {l}a {l}b LEFT LEFT",
            ],
        );
    }
}
