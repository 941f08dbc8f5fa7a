è³‹]é¯Ñ—÷B'Nã±\	grain-32k"/
 file:///tmp/tmp.L22w8v7wrv/storea *local22027-01-02T16:25:36Z:tresor 0.2.0@Ş˜†¥ÈæÒ 