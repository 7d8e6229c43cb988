//! From the arguments of `FT.SEARCH`, `FT.AGGREGATE` and `FT.HYBRID` to rows.
//!
//! A caller parses the arguments behind the index's name, the query first:
//!
//! ```text
//! let request = SearchRequest::parse(&arguments, index.definition(), &settings)?;
//! let (mut run, mut hits) = (request.run(&index), request.hits());
//! while run.step(&index, budget, &mut batch) {
//!     // Values whose `run.columns()` say `Column::Load` come from the documents.
//!     hits.add(&mut batch);
//! }
//! hits.add(&mut batch);
//! let (total, rows) = (hits.total(), hits.finish());
//! ```
//!
//! - `request.options.in_keys` are keys: the caller looks their documents up and calls [`Run::only`].
//! - Rows have values for [`SearchRequest::columns`]: what they are sorted by, then distances.
//! - Fields of the reply are read from the documents, when the index is free again: those that
//!   [`SearchRequest::returned`] names, or all. A [`Marker`](crate::Marker), made while the index is held, shows
//!   them as `HIGHLIGHT` and `SUMMARIZE` want it.
//!
//! [`AggregateRequest`] works alike: its [`Aggregation`] takes the batches and gives the rows, as
//! [`Aggregation::sources`] and [`Aggregation::finish`] say.
//!
//! [`Run::only`]: crate::Run::only
//! [`Aggregation`]: crate::Aggregation
//! [`Aggregation::sources`]: crate::Aggregation::sources
//! [`Aggregation::finish`]: crate::Aggregation::finish

mod add;
mod aggregate;
mod hybrid;
mod options;
mod search;
#[cfg(test)]
mod tests;

pub use add::AddRequest;
pub use aggregate::{AggregateRequest, CursorOptions};
pub use hybrid::{Candidate, HybridRequest};
pub use options::{RequestOptions, Settings};
pub use search::{Returned, SearchRequest, SortBy};
