//! Parallel bulk indexing on the caller's threads.
//!
//! Documents are first analysed in parallel. One thread then assigns IDs to documents and new
//! terms. Finally the index is written in parallel, with one job per field and one per term range.

use super::{Index, ValidatedDocument};
use crate::document::{DocId, Document, Locator};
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
    pub fn insert_batch<D: Document + Sync>(
        &mut self,
        documents: &[(Locator, &D)],
        threads: &dyn Threads,
    ) -> Vec<Option<DocId>> {
        let job_count = threads.count() * JOBS_PER_THREAD;
        let raws: Vec<_> = documents.iter().map(|(_, document)| self.raw(*document)).collect();
        let mut analysed: Vec<Option<(ValidatedDocument<'_>, Analysis)>> =
            raws.iter().map(|_| None).collect();
        let index = &*self;
        let chunk_len = documents.len().div_ceil(job_count).max(1);
        let chunks = analysed
            .chunks_mut(chunk_len)
            .zip(raws.chunks(chunk_len).zip(documents.chunks(chunk_len)));
        let jobs = chunks.map(|(analysed, (raws, documents))| {
            Box::new(move || {
                for (output, (raw, (_, document))) in
                    analysed.iter_mut().zip(raws.iter().zip(documents))
                {
                    let validated = index.validate(raw, *document).ok();
                    let validated =
                        validated.filter(|it| index.check_budget(it, *document).is_ok());
                    *output = validated.map(|validated| {
                        let analysis = index.analyse(&validated);
                        (validated, analysis)
                    });
                }
            }) as Job<'_>
        });
        threads.run(jobs.collect());

        let mut ids = Vec::new();
        let mut texts = Vec::new();
        let mut values = Vec::new();
        for ((analysed, raw), (locator, document)) in analysed.into_iter().zip(&raws).zip(documents)
        {
            ids.push(analysed.map(|(validated, mut analysis)| {
                let doc = self.add_document(*locator, &validated, &mut analysis);
                self.set_payload(doc, *document);
                texts.push((doc, analysis));
                values.push((doc, validated.contents, raw));
                DocId(doc)
            }));
        }

        let values = &values;
        let options = self.definition.options;
        let fields = self.fields.iter_mut().enumerate().map(|(at, field)| {
            let write = move || {
                values
                    .iter()
                    .for_each(|(doc, contents, raw)| field.set(*doc, &contents[at], &raw[at]));
            };
            Box::new(write) as Job<'_>
        });
        self.text.insert_all(&texts, options, job_count, |terms| {
            // Field jobs can take longest, so they start first.
            let mut jobs: Vec<Job<'_>> = fields.collect();
            jobs.extend(terms.into_iter().map(|job| job as Job<'_>));
            threads.run(jobs);
        });
        ids
    }
}
