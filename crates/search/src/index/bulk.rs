//! Takes in many new documents at once, with the caller's threads.
//!
//! First the threads read documents side by side. Then one gives numbers to documents and new words. At last the
//! threads write side by side: each field is a job, and so is each range of terms.

use super::{Checked, Index};
use crate::document::{DocNumber, Document, Locator};
use crate::text::Analysis;

/// Jobs for each thread, so that all end at about the same time.
const JOBS_PER_THREAD: usize = 2;

/// Work for any thread.
pub type Job<'j> = Box<dyn FnOnce() + Send + 'j>;

/// Does jobs side by side.
pub trait Threads {
    /// How many at a time.
    fn count(&self) -> usize;

    /// Returns when all are done.
    fn run(&self, jobs: Vec<Job<'_>>);
}

impl Index {
    /// Takes in documents that it does not have, as [`put`](Index::put) would one after the other. Gives their
    /// numbers. One that does not fit gets none, and is not counted as a failure yet.
    pub fn put_new<D: Document + Sync>(
        &mut self,
        documents: &[(Locator, &D)],
        threads: &dyn Threads,
    ) -> Vec<Option<DocNumber>> {
        let parts = threads.count() * JOBS_PER_THREAD;
        let raws: Vec<_> = documents.iter().map(|(_, document)| self.raw(*document)).collect();
        let mut read: Vec<Option<(Checked<'_>, Analysis)>> = raws.iter().map(|_| None).collect();
        let (index, each) = (&*self, documents.len().div_ceil(parts).max(1));
        let shares = read.chunks_mut(each).zip(raws.chunks(each).zip(documents.chunks(each)));
        let jobs = shares.map(|(read, (raws, documents))| {
            Box::new(move || {
                for (place, (raw, (_, document))) in read.iter_mut().zip(raws.iter().zip(documents))
                {
                    *place = index.check(raw, *document).ok().map(|checked| {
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
            // A field can take longest, so these begin first.
            let mut jobs: Vec<Job<'_>> = fields.collect();
            jobs.extend(terms.into_iter().map(|job| job as Job<'_>));
            threads.run(jobs);
        });
        numbers
    }
}
