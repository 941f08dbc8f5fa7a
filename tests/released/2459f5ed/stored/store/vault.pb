Å¥ù/Ùt\(ÖÛ±šæ	grain-32k"/
 file:///tmp/tmp.trodduWagL/storea *local22026-12-30T13:37:03Z:tresor 0.1.0@ˆê¿‘Ò