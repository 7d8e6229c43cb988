//! Multiple aggregators over one series, joined into one row per timestamp.

use std::iter::Peekable;

use crate::Sample;
use crate::aggregate::Aggregator;
use crate::buckets::Buckets;
use crate::query::Query;
use crate::series::Series;

/// A query result with one column per aggregator.
pub struct Rows<'a> {
    columns: Vec<Column<'a>>,
    reverse: bool,
}

struct Column<'a> {
    samples: Peekable<Box<dyn Iterator<Item = Sample> + 'a>>,
    /// The value at timestamps that only other columns have.
    fill_value: f64,
}

impl Query {
    /// Runs the query for each aggregator. Without buckets, the only column holds the raw samples.
    pub fn rows<'a>(
        &'a self,
        series: &'a Series,
        latest: Option<Sample>,
        aggregators: &[Aggregator],
    ) -> Rows<'a> {
        let column = |buckets: Option<Buckets>| Column {
            samples: self.run_with_buckets(buckets, series, latest).peekable(),
            fill_value: buckets.map_or(f64::NAN, |buckets| buckets.aggregator.empty_value()),
        };
        let columns = match self.buckets {
            None => vec![column(None)],
            Some(buckets) => {
                let options =
                    aggregators.iter().map(|&aggregator| Buckets { aggregator, ..buckets });
                options.map(Some).map(column).collect()
            }
        };
        Rows { columns, reverse: self.reverse }
    }
}

impl Rows<'_> {
    /// Replaces `values` with the next row across all series and returns its timestamp. A series
    /// without data at that timestamp contributes NaN.
    pub fn next_row(results: &mut [Rows<'_>], values: &mut Vec<f64>) -> Option<u64> {
        let reverse = results.first()?.reverse;
        let columns = results.iter_mut().flat_map(|rows| &mut rows.columns);
        let times = columns.filter_map(|column| Some(column.samples.peek()?.time));
        let time = if reverse { times.max() } else { times.min() }?;
        values.clear();
        for rows in results {
            let first = values.len();
            let mut has_any = false;
            for column in &mut rows.columns {
                let sample = column.samples.next_if(|sample| sample.time == time);
                has_any |= sample.is_some();
                values.push(sample.map_or(column.fill_value, |sample| sample.value));
            }
            if !has_any {
                values[first..].fill(f64::NAN);
            }
        }
        Some(time)
    }
}
