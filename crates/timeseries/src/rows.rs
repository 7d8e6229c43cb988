//! Several aggregators over one series, side by side: a row for each time that one of them has a value for.

use std::iter::Peekable;

use crate::Sample;
use crate::aggregate::Aggregator;
use crate::buckets::Buckets;
use crate::query::Query;
use crate::series::Series;

/// The answer to a query, with a column for each aggregator.
pub struct Rows<'a> {
    columns: Vec<Column<'a>>,
    reverse: bool,
}

struct Column<'a> {
    samples: Peekable<Box<dyn Iterator<Item = Sample> + 'a>>,
    /// Its value in a row that only others have.
    absent: f64,
}

impl Query {
    /// The answer for each of these aggregators. A query without buckets has one column: the samples.
    pub fn rows<'a>(
        &'a self,
        series: &'a Series,
        latest: Option<Sample>,
        aggregators: &[Aggregator],
    ) -> Rows<'a> {
        let column = |buckets: Option<Buckets>| Column {
            samples: self.run_in(buckets, series, latest).peekable(),
            absent: buckets.map_or(f64::NAN, |buckets| buckets.aggregator.of_nothing()),
        };
        let columns = match self.buckets {
            None => vec![column(None)],
            Some(buckets) => {
                let each = aggregators.iter().map(|&aggregator| Buckets { aggregator, ..buckets });
                each.map(Some).map(column).collect()
            }
        };
        Rows { columns, reverse: self.reverse }
    }
}

impl Rows<'_> {
    /// Replaces `values` by those of the next row of several series, one series after the other, and gives its time.
    /// A series that has nothing at that time has values that are no numbers.
    pub fn next_of(all: &mut [Rows<'_>], values: &mut Vec<f64>) -> Option<u64> {
        let reverse = all.first()?.reverse;
        let columns = all.iter_mut().flat_map(|rows| &mut rows.columns);
        let times = columns.filter_map(|column| Some(column.samples.peek()?.time));
        let time = if reverse { times.max() } else { times.min() }?;
        values.clear();
        for rows in all {
            let (first, mut has_any) = (values.len(), false);
            for column in &mut rows.columns {
                let sample = column.samples.next_if(|sample| sample.time == time);
                has_any |= sample.is_some();
                values.push(sample.map_or(column.absent, |sample| sample.value));
            }
            if !has_any {
                values[first..].fill(f64::NAN);
            }
        }
        Some(time)
    }
}
