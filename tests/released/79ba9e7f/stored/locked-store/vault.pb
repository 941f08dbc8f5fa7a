o¿
5=ç[L–;pÞù=	grain-32k"
s3://vaults/shop *local22027-01-02T16:25:48Z:tresor 0.2.0@ðÖµŠÿÿ»Ãú