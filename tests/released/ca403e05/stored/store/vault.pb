!G·WmµûzñA6ñZ	grain-32k",
 file:///tmp/tmp.vnVOmZDV0D/store *local22026-12-26T18:58:03Z:tresor 0.1.0@É—Ü„¨¿ãšw