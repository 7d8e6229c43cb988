//! Searches within a circle, box or polygon.

use slotward_keyspace::{Expiring, Item, Key, ScoreBound, SortedSet, Value, ZSetView};
use slotward_resp::Args;
use smallvec::SmallVec;

use super::area::{Area, GeoPoint, Shape};
use super::{parse_length, parse_unit, point, reply_distance, reply_point};
use crate::call::Call;
use crate::effects::EventClass;
use crate::error::CmdError;

/// The argument layout of a geo search command.
#[derive(Debug, Clone, Copy)]
struct SearchSyntax {
    /// The command's name in its errors.
    name: &'static str,
    /// Index of the key that is searched.
    source_index: usize,
    /// Index of the first option.
    first_option: usize,
    center: CenterSyntax,
    /// Whether `STORE` and `STOREDIST` are options.
    may_store: bool,
}

/// The syntax for the center and shape.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CenterSyntax {
    /// As longitude, latitude, radius, unit.
    Point,
    /// As member, radius, unit.
    Member,
    /// Among the options; the result may be stored at the first key.
    Options { store: bool },
}

const RADIUS: SearchSyntax = SearchSyntax {
    name: "GEORADIUS",
    source_index: 1,
    first_option: 6,
    center: CenterSyntax::Point,
    may_store: true,
};
const BY_MEMBER: SearchSyntax = SearchSyntax {
    name: "GEORADIUSBYMEMBER",
    source_index: 1,
    first_option: 5,
    center: CenterSyntax::Member,
    may_store: true,
};

pub(super) fn georadius(call: &mut Call<'_>) -> Result<(), CmdError> {
    search(call, RADIUS)
}

pub(super) fn georadius_ro(call: &mut Call<'_>) -> Result<(), CmdError> {
    search(call, SearchSyntax { may_store: false, ..RADIUS })
}

pub(super) fn georadiusbymember(call: &mut Call<'_>) -> Result<(), CmdError> {
    search(call, BY_MEMBER)
}

pub(super) fn georadiusbymember_ro(call: &mut Call<'_>) -> Result<(), CmdError> {
    search(call, SearchSyntax { may_store: false, ..BY_MEMBER })
}

pub(super) fn geosearch(call: &mut Call<'_>) -> Result<(), CmdError> {
    let start = CenterSyntax::Options { store: false };
    search(
        call,
        SearchSyntax {
            name: "GEOSEARCH",
            source_index: 1,
            first_option: 2,
            center: start,
            may_store: false,
        },
    )
}

pub(super) fn geosearchstore(call: &mut Call<'_>) -> Result<(), CmdError> {
    let start = CenterSyntax::Options { store: true };
    search(
        call,
        SearchSyntax {
            name: "GEOSEARCHSTORE",
            source_index: 2,
            first_option: 3,
            center: start,
            may_store: false,
        },
    )
}

/// Finds the key that `GEORADIUS` stores to.
pub(super) fn radius_store_key(argv: Args<'_>, found: &mut dyn FnMut(usize)) -> bool {
    store_key(argv, RADIUS.first_option, found)
}

/// Finds the key that `GEORADIUSBYMEMBER` stores to.
pub(super) fn member_store_key(argv: Args<'_>, found: &mut dyn FnMut(usize)) -> bool {
    store_key(argv, BY_MEMBER.first_option, found)
}

/// Finds the key after the last `STORE` or `STOREDIST`. Must agree with [`Search::parse_option`].
fn store_key(argv: Args<'_>, options: usize, found: &mut dyn FnMut(usize)) -> bool {
    let mut index = options;
    let mut store = None;
    while let Some(word) = argv.get(index) {
        index += match word.to_ascii_uppercase().as_slice() {
            b"STORE" | b"STOREDIST" if index + 1 < argv.len() => {
                store = Some(index + 1);
                2
            }
            b"COUNT" => 2,
            _ => 1,
        };
    }
    store.into_iter().for_each(found);
    true
}

/// The source of the search center.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CenterSource {
    Member,
    Point,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    Ascending,
    Descending,
}

/// A parsed search request.
#[derive(Debug)]
struct Search {
    syntax: SearchSyntax,
    /// `None` if the center is a member and the source key does not exist.
    center: Option<GeoPoint>,
    from: Option<CenterSource>,
    shape: Option<Shape>,
    /// Metres per unit of the reply.
    metres_per_unit: f64,
    with_distance: bool,
    with_hash: bool,
    with_coordinates: bool,
    order: Option<Order>,
    count: Option<usize>,
    any: bool,
    /// Index of the destination key.
    store: Option<usize>,
    store_distances: bool,
}

/// A matching member.
struct GeoMatch {
    member: SmallVec<u8, 24>,
    /// Distance from the center in metres.
    distance: f64,
    score: f64,
    point: GeoPoint,
}

impl Search {
    fn new(syntax: SearchSyntax) -> Search {
        Search {
            syntax,
            center: None,
            from: None,
            shape: None,
            metres_per_unit: 1.0,
            with_distance: false,
            with_hash: false,
            with_coordinates: false,
            order: None,
            count: None,
            any: false,
            store: (syntax.center == CenterSyntax::Options { store: true }).then_some(1),
            store_distances: false,
        }
    }

    fn parse(
        call: &mut Call<'_>,
        syntax: SearchSyntax,
        source: &Key<'_>,
    ) -> Result<Search, CmdError> {
        let exists = call.db.zset(source)?.is_some();
        let mut search = Search::new(syntax);
        match syntax.center {
            CenterSyntax::Point => {
                search.center = Some(point(call, 2)?);
                search.set_circle(call, 4)?;
            }
            // If the source key is missing, only the options are parsed.
            CenterSyntax::Member if !exists => {}
            CenterSyntax::Member => {
                search.center = Some(member_point(call, source, 2)?);
                search.set_circle(call, 3)?;
            }
            CenterSyntax::Options { .. } => {}
        }
        let mut index = syntax.first_option;
        while index < call.argv.len() {
            index += 1 + search.parse_option(call, index, source, exists)?;
        }
        search.check()?;
        Ok(search)
    }

    /// Parses the option at `index` and returns its number of arguments.
    fn parse_option(
        &mut self,
        call: &mut Call<'_>,
        index: usize,
        source: &Key<'_>,
        exists: bool,
    ) -> Result<usize, CmdError> {
        let remaining = call.argv.len() - index - 1;
        let is_search = matches!(self.syntax.center, CenterSyntax::Options { .. });
        match call.arg(index).to_ascii_uppercase().as_slice() {
            b"WITHDIST" => self.with_distance = true,
            b"WITHHASH" => self.with_hash = true,
            b"WITHCOORD" => self.with_coordinates = true,
            b"ANY" => self.any = true,
            b"ASC" => self.order = Some(Order::Ascending),
            b"DESC" => self.order = Some(Order::Descending),
            b"COUNT" if remaining >= 1 => {
                let count = usize::try_from(call.int(index + 1)?).ok().filter(|count| *count > 0);
                self.count = Some(count.ok_or(CmdError::text("ERR COUNT must be > 0"))?);
                return Ok(1);
            }
            b"STORE" | b"STOREDIST" if self.syntax.may_store && remaining >= 1 => {
                self.store = Some(index + 1);
                self.store_distances = call.is_keyword(index, "STOREDIST");
                return Ok(1);
            }
            b"STOREDIST" if self.syntax.center == (CenterSyntax::Options { store: true }) => {
                self.store_distances = true;
            }
            b"FROMMEMBER"
                if is_search && remaining >= 1 && self.accepts_center(CenterSource::Member) =>
            {
                self.from = Some(CenterSource::Member);
                if exists {
                    self.center = Some(member_point(call, source, index + 1)?);
                }
                return Ok(1);
            }
            b"FROMLONLAT"
                if is_search && remaining >= 2 && self.accepts_center(CenterSource::Point) =>
            {
                self.from = Some(CenterSource::Point);
                self.center = Some(point(call, index + 1)?);
                return Ok(2);
            }
            b"BYRADIUS"
                if is_search && remaining >= 2 && self.accepts_shape(|it| it.is_circle()) =>
            {
                self.set_circle(call, index + 1)?;
                return Ok(2);
            }
            b"BYBOX"
                if is_search && remaining >= 3 && self.accepts_shape(|it| it.is_rectangle()) =>
            {
                self.set_rectangle(call, index + 1)?;
                return Ok(3);
            }
            b"BYPOLYGON"
                if is_search
                    && remaining >= 1
                    && self.from.is_none()
                    && self.accepts_shape(|it| it.is_polygon()) =>
            {
                return self.set_polygon(call, index + 1);
            }
            _ => return Err(CmdError::Syntax),
        }
        Ok(0)
    }

    /// Whether this center option is allowed. It may be repeated, but not combined with the other
    /// one or with a polygon, which has its own center.
    fn accepts_center(&self, from: CenterSource) -> bool {
        self.from.is_none_or(|old| old == from) && self.accepts_shape(|shape| !shape.is_polygon())
    }

    /// Whether the shape is unset or satisfies `predicate`.
    fn accepts_shape(&self, predicate: impl Fn(&Shape) -> bool) -> bool {
        self.shape.as_ref().is_none_or(predicate)
    }

    fn set_circle(&mut self, call: &Call<'_>, index: usize) -> Result<(), CmdError> {
        let radius = parse_length(call, index, "ERR need numeric radius")?;
        if radius < 0.0 {
            return Err(CmdError::text("ERR radius cannot be negative"));
        }
        self.metres_per_unit = parse_unit(call, index + 1)?;
        self.shape = Some(Shape::Circle { radius: radius * self.metres_per_unit });
        Ok(())
    }

    fn set_rectangle(&mut self, call: &Call<'_>, index: usize) -> Result<(), CmdError> {
        let width = parse_length(call, index, "ERR need numeric width")?;
        let height = parse_length(call, index + 1, "ERR need numeric height")?;
        if width < 0.0 || height < 0.0 {
            return Err(CmdError::text("ERR height or width cannot be negative"));
        }
        self.metres_per_unit = parse_unit(call, index + 2)?;
        let width = width * self.metres_per_unit;
        let height = height * self.metres_per_unit;
        self.shape = Some(Shape::Rectangle { width, height });
        Ok(())
    }

    fn set_polygon(&mut self, call: &Call<'_>, index: usize) -> Result<usize, CmdError> {
        let count =
            call.int(index).map_err(|_| CmdError::text("ERR invalid number of vertices"))?;
        let remaining = call.argv.len() - index - 1;
        let count = usize::try_from(count).ok().filter(|count| (3..=remaining / 2).contains(count));
        let count =
            count.ok_or(CmdError::text("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"))?;
        let vertices = (0..count).map(|vertex| point(call, index + 1 + vertex * 2));
        self.shape = Some(Shape::Polygon(vertices.collect::<Result<_, _>>()?));
        Ok(1 + count * 2)
    }

    /// Rejects incompatible options.
    fn check(&self) -> Result<(), CmdError> {
        let name = self.syntax.name;
        let has_with_option = self.with_distance || self.with_hash || self.with_coordinates;
        let is_search = matches!(self.syntax.center, CenterSyntax::Options { .. });
        let is_polygon = self.shape.as_ref().is_some_and(Shape::is_polygon);
        let text = if self.store.is_some() && has_with_option {
            let subject = if is_search { name } else { "STORE option in GEORADIUS" };
            format!("{subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        } else if is_search && self.from.is_none() && !is_polygon {
            format!("exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}")
        } else if is_search && self.shape.is_none() {
            format!("exactly one of BYRADIUS and BYBOX can be specified for {name}")
        } else if self.any && self.count.is_none() {
            "the ANY argument requires COUNT argument".to_owned()
        } else {
            return Ok(());
        };
        Err(CmdError::Other(format!("ERR {text}").into()))
    }

    /// The members of the set that are in the area.
    fn run(&self, set: ZSetView<'_>, area: &Area) -> Vec<GeoMatch> {
        let limit = if self.any { self.count } else { None };
        let mut found = Vec::new();
        for cell in area.cells() {
            let (first, end) = cell.score_range();
            let ranks = set.ranks_by_score(
                ScoreBound { value: first, exclusive: false },
                ScoreBound { value: end, exclusive: true },
            );
            for (item, score) in set.iter_from(ranks.start).take(ranks.len()) {
                let point = GeoPoint::from_score(score);
                if let Some(distance) = area.distance_within(point) {
                    let member = item.with_bytes(|text| SmallVec::from(text));
                    found.push(GeoMatch { member, distance, score, point });
                    if Some(found.len()) == limit {
                        return self.sorted(found);
                    }
                }
            }
        }
        self.sorted(found)
    }

    /// Sorts and truncates the matches. `COUNT` without `ANY` defaults to nearest first.
    fn sorted(&self, mut found: Vec<GeoMatch>) -> Vec<GeoMatch> {
        let nearest = self.count.filter(|_| !self.any).map(|_| Order::Ascending);
        match self.order.or(nearest) {
            Some(Order::Ascending) => found.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
            Some(Order::Descending) => found.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
            None => {}
        }
        found.truncate(self.count.unwrap_or(usize::MAX));
        found
    }

    fn reply(&self, call: &mut Call<'_>, found: &[GeoMatch]) {
        let reply = &mut *call.reply;
        let extra_fields = [self.with_distance, self.with_hash, self.with_coordinates];
        let extra_fields = extra_fields.into_iter().filter(|with| *with).count();
        reply.array(found.len());
        for found in found {
            if extra_fields > 0 {
                reply.array(1 + extra_fields);
            }
            reply.bulk(&found.member);
            if self.with_distance {
                reply_distance(reply, found.distance / self.metres_per_unit);
            }
            if self.with_hash {
                reply.integer(found.score as i64);
            }
            if self.with_coordinates {
                reply_point(reply, found.point);
            }
        }
    }

    fn store(&self, call: &mut Call<'_>, index: usize, found: &[GeoMatch]) {
        let target = call.key(index);
        let source = call.key(self.syntax.source_index);
        let score = |found: &GeoMatch| {
            if self.store_distances { found.distance / self.metres_per_unit } else { found.score }
        };
        let mut members =
            Vec::from_iter(found.iter().map(|found| (Item::Bytes(&found.member), score(found))));
        SortedSet::sort(&mut members);
        let mut set = SortedSet::from_ordered(&members, &call.settings.limits);
        if let Some(source) = call.db.zset(&source).ok().flatten().filter(|set| set.has_ttls()) {
            for found in found {
                set.set_member_expiry(&found.member, source.member_expiry(&found.member));
            }
        }
        if set.is_empty() {
            if call.db.remove(&target) {
                call.effects.add_changes(1);
                call.effects.elements.deleted(&target);
                call.notify(EventClass::GENERIC, "del", target.bytes);
            }
        } else {
            call.db.insert(&target, Value::ZSet(set), None);
            call.effects.add_changes(found.len() as u64);
            let is_search = matches!(self.syntax.center, CenterSyntax::Options { .. });
            let event = if is_search { "geosearchstore" } else { "georadiusstore" };
            call.effects.elements.replaced(&target);
            call.notify(EventClass::ZSET, event, target.bytes);
        }
        call.reply.integer(found.len() as i64);
    }
}

fn member_point(call: &mut Call<'_>, source: &Key<'_>, index: usize) -> Result<GeoPoint, CmdError> {
    let member = call.arg(index);
    let score = call.db.zset(source)?.and_then(|set| set.score(member));
    score
        .map(GeoPoint::from_score)
        .ok_or(CmdError::text("ERR could not decode requested zset member"))
}

fn search(call: &mut Call<'_>, syntax: SearchSyntax) -> Result<(), CmdError> {
    let source = call.key(syntax.source_index);
    let search = Search::parse(call, syntax, &source)?;
    let area = match (&search.shape, search.center) {
        (Some(Shape::Polygon(vertices)), _) => Some(Area::polygon(vertices.clone())),
        (Some(shape), Some(center)) => Some(Area { center, shape: shape.clone() }),
        _ => None,
    };
    let found = match (area, call.db.zset(&source)?) {
        (Some(area), Some(set)) => search.run(set, &area),
        _ => Vec::new(),
    };
    match search.store {
        Some(index) => search.store(call, index, &found),
        None => search.reply(call, &found),
    }
    Ok(())
}
