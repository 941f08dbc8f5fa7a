0üñ¢ÙŒw‡”•‡k×È	grain-32k"4
(file:///tmp/tmp.L22w8v7wrv/archive-store *local22027-01-02T16:25:53Z:tresor 0.2.0@ûû­¬´Ó¬“©