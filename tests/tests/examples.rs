//! The examples on the front pages of the libraries: those of today, and those that were released.
//!
//! `cargo test --doc` runs them, too, but it links the product once more for each library. Here they are a part of a program that is linked anyway.

/// Makes a test of a library's example, which sees the library as any other crate does.
macro_rules! example {
    ($library:ident, $file:literal) => {
        mod $library {
            include!($file);

            #[test]
            fn the_example_on_the_front_page_runs() {
                main().unwrap();
            }
        }
    };
}

example!(console, "../../console/src/example.rs");
example!(coordinator, "../../coordinator/src/example.rs");
example!(proto, "../../proto/src/example.rs");
example!(storage, "../../storage/src/example.rs");
example!(vocabulary, "../../vocabulary/src/example.rs");
example!(worker, "../../worker/src/example.rs");

/// The first release had no examples.
mod second_release {
    example!(console, "../released/ca403e05/examples/console.rs");
    example!(coordinator, "../released/ca403e05/examples/coordinator.rs");
    example!(proto, "../released/ca403e05/examples/proto.rs");
    example!(storage, "../released/ca403e05/examples/storage.rs");
    example!(vocabulary, "../released/ca403e05/examples/vocabulary.rs");
    example!(worker, "../released/ca403e05/examples/worker.rs");
}

mod third_release {
    example!(console, "../released/2459f5ed/examples/console.rs");
    example!(coordinator, "../released/2459f5ed/examples/coordinator.rs");
    example!(proto, "../released/2459f5ed/examples/proto.rs");
    example!(storage, "../released/2459f5ed/examples/storage.rs");
    example!(vocabulary, "../released/2459f5ed/examples/vocabulary.rs");
    example!(worker, "../released/2459f5ed/examples/worker.rs");
}

mod fourth_release {
    example!(console, "../released/79ba9e7f/examples/console.rs");
    example!(coordinator, "../released/79ba9e7f/examples/coordinator.rs");
    example!(proto, "../released/79ba9e7f/examples/proto.rs");
    example!(storage, "../released/79ba9e7f/examples/storage.rs");
    example!(vocabulary, "../released/79ba9e7f/examples/vocabulary.rs");
    example!(worker, "../released/79ba9e7f/examples/worker.rs");
}
