/*
 * Exits with a message if the processor lacks an instruction set extension that this build uses.
 *
 * This is C because it must run before RocksDB's static initialisers, which come before Rust's `main`, and because it
 * must itself be compiled for the x86-64 baseline. build.rs defines REQUIRED as the build's Rust target features, with
 * a comma before and after each.
 */
#include <cpuid.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { EAX, EBX, ECX, EDX };

static const struct {
    const char *name; /* as rustc calls it */
    unsigned leaf, reg, mask;
} FEATURES[] = {
    {"sse3", 1, ECX, bit_SSE3},
    {"ssse3", 1, ECX, bit_SSSE3},
    {"sse4.1", 1, ECX, bit_SSE4_1},
    {"sse4.2", 1, ECX, bit_SSE4_2},
    {"popcnt", 1, ECX, bit_POPCNT},
    {"cmpxchg16b", 1, ECX, bit_CMPXCHG16B},
    {"pclmulqdq", 1, ECX, bit_PCLMUL},
    {"aes", 1, ECX, bit_AES},
    {"avx", 1, ECX, bit_AVX},
    {"f16c", 1, ECX, bit_F16C},
    {"fma", 1, ECX, bit_FMA},
    {"movbe", 1, ECX, bit_MOVBE},
    {"lzcnt", 0x80000001, ECX, bit_LZCNT},
    {"adx", 7, EBX, bit_ADX},
    {"avx2", 7, EBX, bit_AVX2},
    {"bmi1", 7, EBX, bit_BMI},
    {"bmi2", 7, EBX, bit_BMI2},
    {"sha", 7, EBX, bit_SHA},
    {"avx512f", 7, EBX, bit_AVX512F},
    {"avx512bw", 7, EBX, bit_AVX512BW},
    {"avx512cd", 7, EBX, bit_AVX512CD},
    {"avx512dq", 7, EBX, bit_AVX512DQ},
    {"avx512ifma", 7, EBX, bit_AVX512IFMA},
    {"avx512vl", 7, EBX, bit_AVX512VL},
    {"avx512vbmi", 7, ECX, bit_AVX512VBMI},
    {"avx512vbmi2", 7, ECX, bit_AVX512VBMI2},
    {"gfni", 7, ECX, bit_GFNI},
    {"vaes", 7, ECX, bit_VAES},
    {"vpclmulqdq", 7, ECX, bit_VPCLMULQDQ},
};

/* 101 is the earliest priority that a program may use. */
__attribute__((constructor(101))) static void check_cpu(void) {
    int missing = 0;
    for (size_t i = 0; i < sizeof FEATURES / sizeof *FEATURES; i++) {
        char word[32];
        snprintf(word, sizeof word, ",%s,", FEATURES[i].name);
        if (!strstr(REQUIRED, word)) continue;

        unsigned regs[4] = {0}; /* stay zero if the processor does not have the leaf */
        __get_cpuid_count(FEATURES[i].leaf, 0, &regs[EAX], &regs[EBX], &regs[ECX], &regs[EDX]);
        if (regs[FEATURES[i].reg] & FEATURES[i].mask) continue;

        fputs(missing++ ? ", " : "error: this processor lacks instructions that this build of Quipu uses: ", stderr);
        fputs(FEATURES[i].name, stderr);
    }
    if (!missing) return;
    fputs("\nhint: in a virtual machine, choose a newer CPU type, such as \"host\". Otherwise build Quipu on this "
          "machine with `cargo install`; see docs/install.md\n",
          stderr);
    _Exit(1);
}
