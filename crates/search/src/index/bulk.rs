//! Parallel bulk indexing on the caller's threads.
//!
//! Documents are first analysed in parallel. One thread then assigns IDs to documents and new
//! terms. Finally the index is written in parallel, with one job per field and one per term range.

use super::{Index, ValidatedDocument};
use crate::document::{DocNumber, Document, Locator};
use crate::text::Analysis;

/// Jobs per thread, for load balancing.
const JOBS_PER_THREAD: usize = 2;

/// A unit of work that can run on any thread.
pub type Job<'j> = Box<dyn FnOnce() + Send + 'j>;

/// Runs jobs in parallel.
pub trait Threads {
    /// The degree of parallelism.
    fn count(&self) -> usize;

    /// Runs the jobs and blocks until all have finished.
    fn run(&self, jobs: Vec<Job<'_>>);
}

impl Index {
    /// Indexes new documents, like repeated calls to [`put`](Index::put), and returns their IDs. An
    /// invalid document gets `None` and is not yet counted as a failure.
    pub fn put_new<D: Document + Sync>(
        &mut self,
        documents: &[(Locator, &D)],
        threads: &dyn Threads,
    ) -> Vec<Option<DocNumber>> {
        let parts = threads.count() * JOBS_PER_THREAD;
        let raws: Vec<_> = documents.iter().map(|(_, document)| self.raw(*document)).collect();
        let mut read: Vec<Option<(ValidatedDocument<'_>, Analysis)>> =
            raws.iter().map(|_| None).collect();
        let (index, each) = (&*self, documents.len().div_ceil(parts).max(1));
        let shares = read.chunks_mut(each).zip(raws.chunks(each).zip(documents.chunks(each)));
        let jobs = shares.map(|(read, (raws, documents))| {
            Box::new(move || {
                for (output, (raw, (_, document))) in
                    read.iter_mut().zip(raws.iter().zip(documents))
                {
                    *output = index.check(raw, *document).ok().map(|checked| {
                        let analysis = index.analyse(&checked);
                        (checked, analysis)
                    });
                }
            }) as Job<'_>
        });
        threads.run(jobs.collect());

        let (mut numbers, mut texts, mut values) = (Vec::new(), Vec::new(), Vec::new());
        for ((read, raw), (locator, document)) in read.into_iter().zip(&raws).zip(documents) {
            numbers.push(read.map(|(checked, mut analysis)| {
                let doc = self.add_document(*locator, &checked, &mut analysis);
                self.set_payload(doc, *document);
                texts.push((doc, analysis));
                values.push((doc, checked.contents, raw));
                DocNumber(doc)
            }));
        }

        let (values, options) = (&values, self.definition.options);
        let fields = self.fields.iter_mut().enumerate().map(|(at, field)| {
            let write = move || {
                values
                    .iter()
                    .for_each(|(doc, contents, raw)| field.set(*doc, &contents[at], &raw[at]));
            };
            Box::new(write) as Job<'_>
        });
        self.text.insert_all(&texts, options, parts, |terms| {
            // Field jobs can take longest, so they start first.
            let mut jobs: Vec<Job<'_>> = fields.collect();
            jobs.extend(terms.into_iter().map(|job| job as Job<'_>));
            threads.run(jobs);
        });
        numbers
    }
}
