//! The arguments of `FT.SEARCH`.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::options::{OptionsParser, RequestOptions, Settings, query, unknown_argument};
use crate::arguments::{Arguments, parse};
use crate::definition::Definition;
use crate::error::{SearchError, text};
use crate::excerpt::{Excerpts, Highlighter};
use crate::fields::{Circle, GeoUnit, Range};
use crate::hits::Hits;
use crate::index::Index;
use crate::plan::Scorer;
use crate::query::{Dialect, Kind, Query};
use crate::run::Run;

/// Maximum number of `FILTER` and `GEOFILTER` options, which bounds the cost per document.
const FILTERS_MAX: usize = 1000;

/// An `FT.SEARCH`.
#[derive(Debug, Clone, PartialEq)]
pub struct SearchRequest {
    /// The query, including `FILTER` and `GEOFILTER`.
    pub query: Arc<Query>,
    /// Options shared with `FT.AGGREGATE`.
    pub options: RequestOptions,
    /// `RETURN`: the fields to return. `None` means all.
    pub returned: Option<Vec<ReturnField>>,
    /// `SORTBY`: sorts by a value instead of the score.
    pub sort_by: Option<SortBy>,
    /// `LIMIT`: number of results to skip.
    pub offset: usize,
    /// `LIMIT`: number of results to return.
    pub count: usize,
    /// `HIGHLIGHT` and `SUMMARIZE`
    pub excerpts: Excerpts,
    /// `WITHOUTCOUNT` on an unranked query: stops after the first matches.
    pub(super) stops_early: bool,
    /// The page would reach beyond `MAXSEARCHRESULTS`, and ends there.
    pub(super) is_page_cut: bool,
}

/// A field of the reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReturnField {
    /// A hash field, JSON path, distance alias or `__key`.
    pub source: Box<[u8]>,
    /// The name in the reply.
    pub name: Box<[u8]>,
}

/// The sort key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SortBy {
    /// A field name or distance alias.
    pub name: Box<[u8]>,
    /// `DESC`
    pub descending: bool,
}

impl SearchRequest {
    /// Parses the arguments after the index name: query and options.
    ///
    /// # Errors
    /// If an argument is unknown, missing or invalid, or the query is malformed.
    pub fn parse(
        arguments: &[&[u8]],
        definition: &Definition,
        settings: &Settings,
    ) -> Result<SearchRequest, SearchError> {
        let mut rest = Arguments::new(arguments);
        let query_text = query(&mut rest)?;
        let mut reader = OptionsParser::new(definition, settings);
        let mut parsed = SearchOnlyOptions::default();
        while !rest.is_empty() {
            if !parsed.read(&mut rest, definition, settings)? && !reader.read(&mut rest)? {
                return Err(unknown_argument(arguments, &rest));
            }
        }
        let (mut query, mut options) = reader.finish(query_text)?;
        parsed.filters.into_iter().for_each(|filter| query.add_filter(filter));
        if let Some(SortBy { name, .. }) = &parsed.sort_by
            && definition.field(name).is_none()
            && !query.distance_names().contains(name)
        {
            let text = format!("Property `{}` not loaded nor in schema", text(name));
            return Err(SearchError::new(text));
        }
        options.no_content |= parsed.returned.as_ref().is_some_and(Vec::is_empty);
        for returned in parsed.returned.iter().flatten() {
            parsed.excerpts.add_returned_field(&returned.name);
        }
        let (offset, count) = parsed.limit.unwrap_or((0, 10));
        let is_page_cut = count > settings.search_rows_max - offset;
        let count = count.min(settings.search_rows_max - offset);
        let with_count = parsed.with_count.unwrap_or(options.dialect != Dialect::Four);
        let is_ranked = parsed.sort_by.is_some() || options.with_scores || query.is_ranked();
        Ok(SearchRequest {
            stops_early: !with_count && !is_ranked && count > 0 && !is_page_cut,
            is_page_cut,
            query: query.into(),
            options,
            returned: parsed.returned,
            sort_by: parsed.sort_by,
            offset,
            count,
            excerpts: parsed.excerpts,
        })
    }

    /// Checks that the page is whole, given the number of matches.
    ///
    /// # Errors
    /// If `MAXSEARCHRESULTS` has cut matches off the page.
    pub fn check_page(&self, total: u64) -> Result<(), SearchError> {
        let end = self.offset + self.count;
        if self.is_page_cut && total > end as u64 {
            return Err(SearchError::new(format!(
                "LIMIT exceeds maximum of {end} with its offset. Use FT.AGGREGATE with a cursor, or \
                 raise 'search-max-search-results'"
            )));
        }
        Ok(())
    }

    /// The row columns: the sort key, if any, then the distances.
    pub fn columns(&self) -> Vec<Box<[u8]>> {
        let mut columns: Vec<_> = self.sort_by.iter().map(|sort_by| sort_by.name.clone()).collect();
        columns.extend(self.query.distance_names());
        columns
    }

    /// Starts the query.
    pub fn run(&self, index: &Index) -> Run {
        let columns = self.columns();
        let names: Vec<&[u8]> = columns.iter().map(|name| &**name).collect();
        // With `SORTBY`, scores are needed only for `WITHSCORES`.
        let needs_scores = self.count > 0 && (self.sort_by.is_none() || self.options.with_scores);
        let scorer = (needs_scores && !self.stops_early).then_some(self.options.scorer);
        let mut run = Run::new(index, self.query.clone(), &names, scorer);
        self.options.payload.iter().for_each(|payload| run.set_payload(payload));
        run
    }

    /// The number of matches after which searching and counting can stop.
    pub fn early_stop_count(&self) -> Option<u64> {
        self.stops_early.then_some((self.offset + self.count) as u64)
    }

    /// Creates a highlighter if `HIGHLIGHT` or `SUMMARIZE` was given.
    ///
    /// # Errors
    /// If the index was created with `NOOFFSETS` or `NOHL`.
    pub fn highlighter(&self, index: &Index) -> Result<Option<Highlighter>, SearchError> {
        let highlighter = || Highlighter::new(index, &self.query, &self.excerpts);
        (!self.excerpts.is_empty()).then(highlighter).transpose()
    }

    /// Creates the collector for the requested page.
    pub fn hits(&self) -> Hits {
        let hits = match &self.sort_by {
            Some(sort_by) => Hits::by_value(sort_by.descending, self.offset, self.count),
            None => Hits::by_score(self.offset, self.count),
        };
        let hits = hits.with_total_max(self.early_stop_count().unwrap_or(u64::MAX));
        if self.options.scorer == Scorer::Bm25StdNorm { hits.normalized() } else { hits }
    }
}

/// Options specific to `FT.SEARCH`.
#[derive(Default)]
struct SearchOnlyOptions {
    filters: Vec<Kind>,
    returned: Option<Vec<ReturnField>>,
    sort_by: Option<SortBy>,
    limit: Option<(usize, usize)>,
    with_count: Option<bool>,
    excerpts: Excerpts,
}

impl SearchOnlyOptions {
    /// Parses the next option. Returns whether it was recognized.
    fn read(
        &mut self,
        arguments: &mut Arguments<'_>,
        definition: &Definition,
        settings: &Settings,
    ) -> Result<bool, SearchError> {
        if arguments.consume("FILTER") {
            self.add_filter(numeric_filter(arguments)?)?;
        } else if arguments.consume("GEOFILTER") {
            self.add_filter(geo_filter(arguments)?)?;
        } else if arguments.consume("RETURN") {
            self.returned = Some(returned(arguments, definition)?);
        } else if arguments.consume("SORTBY") {
            if self.sort_by.is_some() {
                return Err(SearchError::new("Multiple SORTBY steps are not allowed"));
            }
            let missing = SearchError::new("Bad SORTBY arguments");
            let name = arguments.next().ok_or(missing)?.into();
            let descending = !arguments.consume("ASC") && arguments.consume("DESC");
            if arguments.consume("MAX") {
                return Err(SearchError::new("SORTBY MAX is not supported by FT.SEARCH"));
            }
            self.sort_by = Some(SortBy { name, descending });
        } else if arguments.consume("WITHCOUNT") {
            self.with_count = Some(true);
        } else if arguments.consume("WITHOUTCOUNT") {
            self.with_count = Some(false);
        } else if arguments.consume("ADDSCORES") {
            return Err(SearchError::new("ADDSCORES is not supported on FT.SEARCH"));
        } else if arguments.consume("LIMIT") {
            let (offset, count) = crate::aggregate::limit(arguments)?;
            let max = settings.search_rows_max;
            for (name, value) in [("LIMIT", count), ("OFFSET", offset)] {
                if value > max {
                    return Err(SearchError::new(format!("{name} exceeds maximum of {max}")));
                }
            }
            self.limit = Some((offset, count));
        } else {
            return self.excerpts.read(arguments, definition);
        }
        Ok(true)
    }

    fn add_filter(&mut self, filter: Kind) -> Result<(), SearchError> {
        if self.filters.len() == FILTERS_MAX {
            return Err(SearchError::new(format!("There are more than {FILTERS_MAX} filters")));
        }
        self.filters.push(filter);
        Ok(())
    }
}

/// `FILTER field from to`
fn numeric_filter(arguments: &mut Arguments<'_>) -> Result<Kind, SearchError> {
    let [name, from, to] = arguments.take("FILTER")?;
    let limit = |arg: &[u8], which: &str| {
        let (number, is_inclusive) =
            arg.strip_prefix(b"(").map_or((arg, true), |rest| (rest, false));
        let invalid = || SearchError::new(format!("Bad {which} range: {}", text(arg)));
        Ok((parse::<f64>(number).ok_or_else(invalid)?, is_inclusive))
    };
    let (min, min_inclusive) = limit(from, "lower")?;
    let (max, max_inclusive) = limit(to, "upper")?;
    Ok(Kind::Numeric(name.into(), Range { min, max, min_inclusive, max_inclusive }))
}

/// `GEOFILTER field longitude latitude radius unit`
fn geo_filter(arguments: &mut Arguments<'_>) -> Result<Kind, SearchError> {
    let [name, longitude, latitude, radius, unit] = arguments.take("GEOFILTER")?;
    let number = |arg: &[u8], label: &str| Arguments::new(&[arg]).number::<f64>(label);
    let longitude = number(longitude, "<lon>")?;
    let latitude = number(latitude, "<lat>")?;
    let radius = number(radius, "<radius>")?;
    let unknown = || SearchError::new(format!("Unknown distance unit {}", text(unit)));
    let unit = GeoUnit::from_name(unit).ok_or_else(unknown)?;
    Ok(Kind::Geo(name.into(), Circle::new((longitude, latitude), radius, unit)?))
}

/// `RETURN count field [AS name] …`
fn returned(
    arguments: &mut Arguments<'_>,
    definition: &Definition,
) -> Result<Vec<ReturnField>, SearchError> {
    let mut fields = Arguments::new(arguments.list("RETURN")?);
    let mut returned = Vec::new();
    let mut names = BTreeSet::new();
    while let Some(field) = fields.next() {
        let name = if fields.consume("AS") {
            let text = "RETURN path AS name - must be accompanied with NAME";
            fields.next().ok_or(SearchError::new(text))?
        } else {
            field
        };
        if name.eq_ignore_ascii_case(b"AS") && name != field {
            return Err(SearchError::new("Alias for RETURN cannot be `AS`"));
        }
        // A field that is listed twice is returned once.
        if !names.insert(name) {
            continue;
        }
        let known = definition.field(field).map(|number| &definition.fields[number].source);
        let source = known.map_or_else(|| field.into(), Clone::clone);
        returned.push(ReturnField { source, name: name.into() });
    }
    Ok(returned)
}
