//! Undoes a blocking pop whose client has left.

use slotward_resp::{Args, OwnedArgs, Value, decode_value};

/// Where a blocking command takes its elements from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pop {
    /// The head of a list.
    Left,
    /// The tail of a list.
    Right,
    /// A sorted set.
    Scored,
}

impl Pop {
    /// `None` unless the command removes elements that only its reply has afterwards.
    pub fn of(argv: Args<'_>) -> Option<Pop> {
        match &argv.get(0)?.to_ascii_uppercase()[..] {
            b"BLPOP" => Some(Pop::Left),
            b"BRPOP" => Some(Pop::Right),
            b"BZPOPMIN" | b"BZPOPMAX" | b"BZMPOP" => Some(Pop::Scored),
            b"BLMPOP" => {
                let key_count: usize = str::from_utf8(argv.get(2)?).ok()?.parse().ok()?;
                let is_left = argv.get(key_count.checked_add(3)?)?.eq_ignore_ascii_case(b"LEFT");
                Some(if is_left { Pop::Left } else { Pop::Right })
            }
            _ => None,
        }
    }

    /// The command that puts the elements of `reply` back. `None` if it has none.
    pub fn undo(self, reply: &[u8]) -> Option<OwnedArgs> {
        let (reply, _) = decode_value(reply).ok()??;
        let (key, popped) = reply.as_array()?.split_first()?;
        let mut words = Vec::new();
        flatten(popped, &mut words);
        // The last element goes back first, and a score comes before its member.
        words.reverse();
        let mut command = OwnedArgs::default();
        command.push(match self {
            Pop::Left => b"LPUSH",
            Pop::Right => b"RPUSH",
            Pop::Scored => b"ZADD",
        });
        command.push(key.as_bytes()?);
        if self == Pop::Scored {
            // The member may have been added again, with a newer score.
            command.push(b"NX");
        }
        words.iter().for_each(|word| command.push(word));
        Some(command)
    }
}

fn flatten(values: &[Value], words: &mut Vec<Vec<u8>>) {
    for value in values {
        match value {
            Value::Array(inner) => flatten(inner, words),
            Value::Double(score) => words.push(format!("{score:e}").into_bytes()),
            other => words.extend(other.as_bytes().map(<[u8]>::to_vec)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_return_in_their_order() {
        for (command, reply, expected) in [
            ("blpop k 0", "*2 $1 k $1 a ", Some("LPUSH k a")),
            ("BLMPOP 0 2 j k RIGHT COUNT 2", "*2 $1 k *2 $1 z $1 y ", Some("RPUSH k y z")),
            ("BZPOPMIN k 0", "*3 $1 k $1 a $3 1.5 ", Some("ZADD k NX 1.5 a")),
            (
                "BZMPOP 0 1 k MAX",
                "*2 $1 k *2 *2 $1 a ,inf *2 $1 b ,2 ",
                Some("ZADD k NX 2e0 b inf a"),
            ),
            ("BLPOP k 1", "*-1 ", None),
            ("BLPOP k 1", "-WRONGTYPE ", None),
            ("BLMOVE k j LEFT LEFT 0", "$1 a ", None),
        ] {
            let mut argv = OwnedArgs::default();
            command.split(' ').for_each(|word| argv.push(word.as_bytes()));
            let undo = Pop::of(argv.as_args())
                .and_then(|pop| pop.undo(reply.replace(' ', "\r\n").as_bytes()));
            let words = undo.map(|undo| undo.as_args().iter().collect::<Vec<_>>().join(&b' '));
            assert_eq!(words.as_deref(), expected.map(str::as_bytes), "{command}");
        }
    }
}
