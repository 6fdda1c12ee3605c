#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    ringbolt_fuzz::etcd_log::run(data);
});
