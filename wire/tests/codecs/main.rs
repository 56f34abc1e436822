//! The codecs against another implementation, and against the seeds of the fuzz targets.
mod fetch_writer;
mod records;
mod seeds;
