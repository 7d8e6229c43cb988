//! `LCS`: the longest common subsequence of two strings.

use slotward_resp::Reply;

use crate::call::Call;
use crate::error::CmdError;

#[derive(Debug, Default)]
struct Options {
    len: bool,
    idx: bool,
    with_match_len: bool,
    match_len_min: usize,
}

/// A matching run: its first and last index in each string.
struct Match {
    a: (usize, usize),
    b: (usize, usize),
}

pub(crate) fn lcs(call: &mut Call<'_>) -> Result<(), CmdError> {
    let a = operand(call, 1)?;
    let b = operand(call, 2)?;
    let options = options(call)?;
    if options.len && options.idx {
        return Err(CmdError::text(
            "ERR If you want both the length and indexes, please just use IDX.",
        ));
    }
    // Limit by the size of Redis's table, which uses four bytes per cell where ours uses one bit.
    // This also bounds how long the worker stalls.
    let bytes = (a.len() as u128 + 1) * (b.len() as u128 + 1) * 4;
    if bytes > call.settings.string_bytes_max as u128 {
        return Err(CmdError::text(
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
        ));
    }
    if options.len {
        call.reply.integer(lcs_len(&a, &b) as i64);
        return Ok(());
    }
    call.settings.memory_limit.check(a.len() * b.len().div_ceil(64) * 8)?;
    let (common, matches) = LcsTable::new(&a, &b).backtrack(&a, &b);
    if options.idx {
        reply_matches(call.reply, &matches, common.len(), &options);
    } else {
        call.reply.bulk(&common);
    }
    Ok(())
}

fn operand(call: &mut Call<'_>, index: usize) -> Result<Vec<u8>, CmdError> {
    let key = call.key(index);
    match call.db.string(&key) {
        Ok(value) => Ok(value.map_or_else(Vec::new, |value| value.to_vec())),
        Err(_) => Err(CmdError::text("ERR The specified keys must contain string values")),
    }
}

fn options(call: &Call<'_>) -> Result<Options, CmdError> {
    let mut options = Options::default();
    let mut index = 3;
    while index < call.argv.len() {
        if call.is_keyword(index, "LEN") {
            options.len = true;
        } else if call.is_keyword(index, "IDX") {
            options.idx = true;
        } else if call.is_keyword(index, "WITHMATCHLEN") {
            options.with_match_len = true;
        } else if call.is_keyword(index, "MINMATCHLEN") && index + 1 < call.argv.len() {
            options.match_len_min = usize::try_from(call.int(index + 1)?).unwrap_or(0);
            index += 1;
        } else {
            return Err(CmdError::Syntax);
        }
        index += 1;
    }
    Ok(options)
}

/// Bit-parallel LCS, 64 cells at a time (Hyyrö 2004). Calls `row_done` after each byte of `a`; bit
/// `j` is clear if `b[j]` increases the LCS length. Returns the last row.
fn compute_rows(a: &[u8], b: &[u8], mut row_done: impl FnMut(&[u64])) -> Vec<u64> {
    let width = b.len().div_ceil(64);
    let mut masks: [Option<Vec<u64>>; 256] = [const { None }; 256];
    let mut row = vec![u64::MAX; width];
    for &byte in a {
        let masks = masks[usize::from(byte)].get_or_insert_with(|| {
            let mut masks = vec![0; width];
            for at in memchr::memchr_iter(byte, b) {
                masks[at / 64] |= 1 << (at % 64);
            }
            masks
        });
        let mut carry = false;
        for (bits, masks) in row.iter_mut().zip(masks) {
            let (sum, overflow) = bits.overflowing_add(*bits & *masks);
            let (sum, carry_overflow) = sum.overflowing_add(carry.into());
            carry = overflow || carry_overflow;
            *bits = sum | (*bits & !*masks);
        }
        row_done(&row);
    }
    row
}

fn lcs_len(a: &[u8], b: &[u8]) -> usize {
    compute_rows(a, b, |_| {}).iter().map(|bits| bits.count_zeros() as usize).sum()
}

/// All rows of [`compute_rows`].
struct LcsTable {
    rows: Vec<u64>,
    width: usize,
}

impl LcsTable {
    fn new(a: &[u8], b: &[u8]) -> LcsTable {
        let width = b.len().div_ceil(64);
        let mut rows = Vec::with_capacity(a.len() * width);
        compute_rows(a, b, |row| rows.extend_from_slice(row));
        LcsTable { rows, width }
    }

    /// Whether the `j`th byte of `b` increases the LCS length for the first `i` bytes of `a`.
    fn grows(&self, i: usize, j: usize) -> bool {
        self.rows[(i - 1) * self.width + (j - 1) / 64] & (1 << ((j - 1) % 64)) == 0
    }

    /// Returns the subsequence and its matching runs, last run first.
    fn backtrack(&self, a: &[u8], b: &[u8]) -> (Vec<u8>, Vec<Match>) {
        let mut i = a.len();
        let mut j = b.len();
        let mut common = Vec::new();
        let mut matches: Vec<Match> = Vec::new();
        while i > 0 && j > 0 {
            if a[i - 1] == b[j - 1] {
                i -= 1;
                j -= 1;
                common.push(a[i]);
                match matches.last_mut() {
                    Some(run) if run.a.0 == i + 1 && run.b.0 == j + 1 => {
                        run.a.0 = i;
                        run.b.0 = j;
                    }
                    _ => matches.push(Match { a: (i, i), b: (j, j) }),
                }
            } else if self.grows(i, j) {
                // The bytes differ, so the increase comes from an earlier row.
                i -= 1;
            } else {
                j -= 1;
            }
        }
        common.reverse();
        (common, matches)
    }
}

fn reply_matches(reply: &mut Reply, matches: &[Match], len: usize, options: &Options) {
    let run_len = |run: &Match| run.a.1 - run.a.0 + 1;
    let long_runs: Vec<_> =
        matches.iter().filter(|run| run_len(run) >= options.match_len_min).collect();
    reply.map(2);
    reply.bulk(b"matches");
    reply.array(long_runs.len());
    for run in long_runs {
        reply.array(2 + usize::from(options.with_match_len));
        for (first, last) in [run.a, run.b] {
            reply.array(2);
            reply.integer(first as i64);
            reply.integer(last as i64);
        }
        if options.with_match_len {
            reply.integer(run_len(run) as i64);
        }
    }
    reply.bulk(b"len");
    reply.integer(len as i64);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The textbook dynamic programming table.
    fn lengths(a: &[u8], b: &[u8]) -> Vec<Vec<usize>> {
        let mut table = vec![vec![0; b.len() + 1]; a.len() + 1];
        for (i, x) in a.iter().enumerate() {
            for (j, y) in b.iter().enumerate() {
                table[i + 1][j + 1] =
                    if x == y { table[i][j] + 1 } else { table[i][j + 1].max(table[i + 1][j]) };
            }
        }
        table
    }

    proptest! {
        #[test]
        fn bit_parallel_rows_match_the_dp_table(
            a in prop::collection::vec(0u8..4, 0..30),
            b in prop::collection::vec(0u8..4, 0..150),
        ) {
            let (growth, table) = (LcsTable::new(&a, &b), lengths(&a, &b));
            for (i, row) in table.iter().enumerate().skip(1) {
                for (j, pair) in row.windows(2).enumerate() {
                    prop_assert_eq!(growth.grows(i, j + 1), pair[1] > pair[0]);
                }
            }
            let (common, matches) = growth.backtrack(&a, &b);
            prop_assert_eq!(lcs_len(&a, &b), table[a.len()][b.len()]);
            prop_assert_eq!(lcs_len(&a, &b), common.len());
            let in_runs: usize = matches.iter().map(|run| run.a.1 - run.a.0 + 1).sum();
            prop_assert_eq!(in_runs, common.len());
        }
    }
}
