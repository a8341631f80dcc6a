//! Our HNSW index on hashes, beside the vector sets of Redis 8. Both use the cosine, M 16 and
//! EF_CONSTRUCTION 200. A vector set keeps only 8 bits of each number. Our keys keep all 32.

use std::path::PathBuf;

use bench::measure::{probed, rest, timed};
use bench::{Options, Result, Rows, Server, Spec, Subcommand, Table, rounds};
use harness::Client;
use harness::resp::{Reply, encode_into};

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "vectors",
    about: "Vector search: inserts, queries, memory and a restart.\n\
            Each SERVER needs vector sets.",
    options: &[
        rounds("1"),
        ("file PATH", "", "embeddings from benches/node/embed.py"),
        ("count N", "200000", "vectors; if the file has too few, they are mixtures with noise"),
        ("replacements N", "3", "how often all vectors are replaced in our server, up to 3"),
        ("replace-all", "", "also replace the vectors of the other servers"),
    ],
    run,
};

const DIMENSIONS: usize = 384;
/// The first vectors of the file are the queries. No stored vector is made from them.
const QUERIES: usize = 200;
const K: usize = 10;
const RECALL: f64 = 0.95;
const EFS: [u32; 13] = [10, 16, 24, 32, 48, 64, 96, 128, 192, 256, 384, 512, 1024];
const REPLACEMENT_ROWS: [[&str; 3]; 3] = [
    ["replacement 1, µs for each", "then bytes for each (1)", "then recall, % (1)"],
    ["replacement 2, µs for each", "then bytes for each (2)", "then recall, % (2)"],
    ["replacement 3, µs for each", "then bytes for each (3)", "then recall, % (3)"],
];

type Vector = [f32; DIMENSIONS];

fn run(options: &Options) -> Result {
    let bytes =
        std::fs::read(options.get::<PathBuf>("file")?).map_err(|e| format!("--file: {e}"))?;
    let numbers = Vec::from_iter(bytes.as_chunks().0.iter().copied().map(f32::from_le_bytes));
    let (count, replacements): (usize, usize) =
        (options.get("count")?, options.get("replacements")?);
    if numbers.len() < 2 * QUERIES * DIMENSIONS
        || count < K
        || replacements > REPLACEMENT_ROWS.len()
    {
        return Err("too few vectors, or too many replacements".into());
    }
    let (queries, real) = numbers.as_chunks().0.split_at(QUERIES);
    let is_mixed = real.len() < count * (1 + replacements);
    let sets = Vec::from_iter((0..=replacements).map(|round| {
        let mut data =
            Data { queries, real, is_mixed, first: round * count, count, nearest: Vec::new() };
        data.nearest = data.scan();
        data
    }));
    Table::new("", options).measure("", |spec| {
        measure(spec, if spec.is_ours() || options.has("replace-all") { &sets } else { &sets[..1] })
    })
}

/// The vectors of one round, with the right answers.
struct Data<'a> {
    queries: &'a [Vector],
    real: &'a [Vector],
    is_mixed: bool,
    first: usize,
    count: usize,
    /// The names of the nearest vectors, for each query.
    nearest: Vec<[String; K]>,
}

impl Data<'_> {
    fn vector(&self, id: usize) -> Vector {
        if !self.is_mixed {
            return self.real[self.first + id];
        }
        let mut rng = fastrand::Rng::with_seed((self.first + id) as u64);
        let [a, b] = [(); 2].map(|()| &self.real[rng.usize(..self.real.len())]);
        let weight = 0.3 + 0.7 * rng.f32();
        std::array::from_fn(|i| a[i] + weight * b[i] + 0.035 * (rng.f32() - 0.5))
    }

    fn scan(&self) -> Vec<[String; K]> {
        let mut nearest = vec![[(f32::MIN, 0); K]; QUERIES];
        for id in 0..self.count {
            let vector = self.vector(id);
            let norm = dot(&vector, &vector).sqrt();
            for (query, best) in self.queries.iter().zip(&mut nearest) {
                let similarity = dot(query, &vector) / norm;
                if similarity > best[0].0 {
                    best[0] = (similarity, id);
                    best.sort_by(|a, b| a.0.total_cmp(&b.0));
                }
            }
        }
        nearest.iter().map(|best| best.map(|(_, id)| id.to_string())).collect()
    }
}

fn dot(a: &Vector, b: &Vector) -> f32 {
    let mut sums = [0.0; 16];
    for (a, b) in a.as_chunks::<16>().0.iter().zip(b.as_chunks::<16>().0) {
        (0..16).for_each(|lane| sums[lane] += a[lane] * b[lane]);
    }
    sums.iter().sum()
}

/// Appends a command. Commas separate the words of `line`, and `?` stands for the vector.
fn encode(line: &str, vector: &Vector, out: &mut Vec<u8>) {
    let blob = vector.map(f32::to_le_bytes);
    let words =
        line.split(',').map(|it| if it == "?" { blob.as_flattened() } else { it.as_bytes() });
    encode_into(out, &Vec::from_iter(words));
}

fn measure(spec: &Spec, sets: &[Data<'_>]) -> Result<Rows> {
    let mut subject = Subject::start(spec)?;
    let (data, empty) = (&sets[0], subject.server.settled_memory()?);
    let count = data.count as f64;
    let bytes = |server: &Server| server.settled_memory().map(|used| (used - empty) / count);
    let ((build_cpu_s, mut wait_ms), build_s) = timed(|| subject.store(data))?;
    let (ef, recall, query_us) = subject.tune(data)?;
    let mut rows = vec![
        ("processor time of an insert, µs", build_cpu_s * 1e6 / count),
        ("processor time of a query at recall 0.95, µs", query_us),
        ("EF for the recalls below", f64::from(ef)),
        ("recall, %", recall * 100.0),
        ("bytes for each vector", bytes(&subject.server)?),
        ("first build, s", build_s),
    ];
    subject.server.client()?.query(&["SAVE"])?;
    let ((), restart_s) = timed(|| {
        spec.restart(&mut subject.server)?;
        subject.settle()
    })?;
    let share = subject.server.cpu_seconds()? / build_cpu_s;
    rows.extend([
        ("restart, s", restart_s),
        ("processor time of the restart, % of the build", share * 100.0),
        ("recall after the restart, %", subject.query(data, ef)?.0 * 100.0),
    ]);
    let mut figures = [[f64::NAN; 3]; REPLACEMENT_ROWS.len()];
    for (data, figures) in sets[1..].iter().zip(&mut figures) {
        let (cpu_s, longest_ms) = subject.store(data)?;
        wait_ms = wait_ms.max(longest_ms);
        *figures =
            [cpu_s * 1e6 / count, bytes(&subject.server)?, subject.query(data, ef)?.0 * 100.0];
    }
    rows.extend(REPLACEMENT_ROWS.concat().into_iter().zip(figures.concat()));
    rows.push(("longest PING during the writes, ms", wait_ms));
    Ok(rows)
}

struct Subject {
    server: Server,
    /// Otherwise the server has a vector set.
    has_index: bool,
}

impl Subject {
    fn start(spec: &Spec) -> Result<Subject> {
        let server = spec.start()?;
        if spec.is_ours() {
            server.client()?.query_line(&format!(
                "FT.CREATE vectors SCHEMA v VECTOR HNSW 10 TYPE FLOAT32 DIM {DIMENSIONS} \
                 DISTANCE_METRIC COSINE M 16 EF_CONSTRUCTION 200"
            ))?;
        }
        Ok(Subject { server, has_index: spec.is_ours() })
    }

    /// Returns the seconds of CPU time, and the longest PING in milliseconds.
    fn store(&self, data: &Data<'_>) -> Result<(f64, f64)> {
        let before = self.server.cpu_seconds()?;
        let ((), pings) = probed(&self.server, "PING", || {
            self.server.client()?.load(data.count as u64, |id, out| {
                let line = if self.has_index {
                    format!("HSET,{id},v,?")
                } else {
                    format!("VADD,vectors,FP32,?,{id},EF,200,M,16")
                };
                encode(&line, &data.vector(id as usize), out);
            })?;
            self.settle()
        })?;
        Ok((self.server.cpu_seconds()? - before, pings.ms(1.0)))
    }

    /// Waits until the graph has all vectors.
    fn settle(&self) -> Result {
        let mut client = self.server.client()?;
        while self.has_index
            && !(is_zero(&mut client, "indexing")? && is_zero(&mut client, "vector_backlog")?)
        {
            rest(20)?;
        }
        Ok(())
    }

    /// Returns the recall, and the CPU time of a query in microseconds.
    fn query(&self, data: &Data<'_>, ef: u32) -> Result<(f64, f64)> {
        // Redis needs less CPU time without a thread for each query.
        let line = if self.has_index {
            format!(
                "FT.SEARCH,vectors,*=>[KNN {K} @v $q EF_RUNTIME {ef}],NOCONTENT,\
                 PARAMS,2,q,?,DIALECT,2"
            )
        } else {
            format!("VSIM,vectors,FP32,?,COUNT,{K},EF,{ef},NOTHREAD")
        };
        let (mut client, mut hits) = (self.server.client()?, 0);
        let before = self.server.cpu_seconds()?;
        for (query, nearest) in data.queries.iter().zip(&data.nearest) {
            let mut request = Vec::new();
            encode(&line, query, &mut request);
            client.try_send(&request)?;
            let reply = client.try_read()?;
            let names = &reply.items()[usize::from(self.has_index)..];
            hits += names.iter().filter(|name| nearest.contains(&name.text())).count();
        }
        let cpu_us = (self.server.cpu_seconds()? - before) * 1e6 / QUERIES as f64;
        Ok((hits as f64 / (QUERIES * K) as f64, cpu_us))
    }

    /// Returns the first of `EFS` that reaches `RECALL`, its recall, and the time of a query. The
    /// time is the best of three runs, interpolated between this EF and the one before.
    fn tune(&self, data: &Data<'_>) -> Result<(u32, f64, f64)> {
        let mut below = None;
        for ef in EFS {
            let (recall, first_us) = self.query(data, ef)?;
            let us = first_us.min(self.query(data, ef)?.1).min(self.query(data, ef)?.1);
            if recall >= RECALL {
                let between =
                    |(low, low_us)| low_us + (us - low_us) * (RECALL - low) / (recall - low);
                return Ok((ef, recall, below.map_or(us, between)));
            }
            below = Some((recall, us));
        }
        Ok((EFS[EFS.len() - 1], below.map_or(f64::NAN, |(recall, _)| recall), f64::NAN))
    }
}

fn is_zero(client: &mut Client, field: &str) -> Result<bool> {
    let info = client.query(&["FT.INFO", "vectors"])?;
    let pair = info.items().chunks(2).find(|pair| pair[0].text() == field);
    Ok(match &pair.ok_or(format!("FT.INFO lacks {field}"))?[1] {
        Reply::Int(number) => *number == 0,
        other => other.text() == "0",
    })
}
