k‚âf}<¡™Vuõ_	grain-32k"
s3://vaults/shop *local22026-12-30T13:37:14Z:tresor 0.1.0@„™´ñô‹þk