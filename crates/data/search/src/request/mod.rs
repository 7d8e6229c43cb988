//! Parses and executes `FT.SEARCH`, `FT.AGGREGATE` and `FT.HYBRID` requests.
//!
//! The caller passes the arguments after the index name, starting with the query:
//!
//! ```text
//! let request = SearchRequest::parse(&arguments, index.definition(), &settings)?;
//! let (mut run, mut hits) = (request.run(&index), request.hits());
//! while run.step(&index, budget, &mut batch) {
//!     // Fill in the `Column::Load` entries of `run.columns()` from the documents.
//!     hits.add(&mut batch);
//! }
//! hits.add(&mut batch);
//! let (total, rows) = (hits.total(), hits.finish());
//! ```
//!
//! - The caller resolves `request.options.in_keys` to documents and calls [`Run::only`].
//! - Rows have values for [`SearchRequest::columns`]: the sort key, then the distances.
//! - Returned fields ([`SearchRequest::returned`], or all) are read from the documents after the
//!   index lock is released. A [`Highlighter`](crate::Highlighter), created under the lock, applies
//!   `HIGHLIGHT` and `SUMMARIZE`.
//!
//! [`AggregateRequest`] is similar: its [`Aggregation`] consumes the batches and produces the rows.
//! See [`Aggregation::sources`] and [`Aggregation::finish`].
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
pub use search::{ReturnField, SearchRequest, SortBy};
