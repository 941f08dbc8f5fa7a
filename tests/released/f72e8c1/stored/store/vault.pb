FNÒÐwÖO_Ø•vV	grain-32k",
 file:///tmp/tmp.uo96b2mZsf/store *local22026-12-26T18:58:01Z:tresor 0.1.0@µþò®—ãÆŽ