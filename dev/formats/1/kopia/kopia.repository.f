{
  "tool": "https://github.com/kopia/kopia",
  "buildVersion": "0.23.1",
  "buildInfo": "-(unknown_revision)",
  "uniqueID": "NBv9PsojeL2mJ6aSXFjuCXcBvlRXYU0tcxCbhWN+HlA=",
  "keyAlgo": "scrypt-65536-8-1",
  "encryption": "AES256_GCM",
  "encryptedBlockFormat": "CBDS+wD2OHP8Yrj1cRR4tzubLARpL3Ens36W5CaF6lYZ5d21j58ufkbqheV1wxKGZ3MB3000tN1dqpKzDA8bK5+GQoFBMknVxaLtrg7Y76QroCzAx6FvIXE5hhL+pINovaQYsuiyp90Q4zMasDORRVSJdhTiytcFri7heYp6zCguK6/aZccSGxtTllh8Q7o06ZOP+Scftj94wzBR8mzN1iCHhk8KCpMRRSK0mw6M5F1i9WvRHZtqQWWjOhmb+1DXRu07XllwObIZ3XJ5ROMBW9UEHauSQkctx1SCD5MJzIiutGbV+kDl6KbFtGbz8LEvKpgufEtsy2+MLNBTUfazpphHebSCBUt1fR237IH2SbV01Rsp5tlouehIx/m7xKnjMfyPx+CG8ZQDTzGVPpIxmODVt7caHWDBafhC1MuLIaLh0MPvH5yZ9AXs2JOkNwoiRIBb/jHWgoZWk0N8pMJkawq7vZWYhVrY2Vegk2bCRfSNh3ugA2q5x/cKe9+l6MGYlH8BFw+QpS6EQ2mpRwgzLqUojPAdOjKgvDuQAKm7LEr3tag01424Q+/nRv7Mrf+S3AGbu5dK9AHMJK0LO56RGhdBgVnyXpw/gS/+jtlUobGFE70BK6boR3/G/1oqr9rO4BOscap6F0/cYZB6oe7c160WehcKt6XJ9uRkXWWU1xoLEysf2gN2vEPNxRxYW+1jQ2MVZZG73Tf8fY5/rYs6/vh5kJu3WCVvDbun6u91JBg1f+JcbJsodK32UTRwGnsfHLCPlpPA4EetfGApxuhBxQEsnnd9yPjfZBMUg/qF8g=="
}
