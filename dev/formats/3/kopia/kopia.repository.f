{
  "tool": "https://github.com/kopia/kopia",
  "buildVersion": "0.23.1",
  "buildInfo": "-(unknown_revision)",
  "uniqueID": "T0rJ4K3n/TGehg8FD69qVqW8De2rX3coTHYo/aeqXqM=",
  "keyAlgo": "scrypt-65536-8-1",
  "encryption": "AES256_GCM",
  "encryptedBlockFormat": "98+fgZoBZaQsO/+f6j58rg3N6GDo025DfQVAM1NjfL7s2x3SO7lv3u5FkyvZR9tf1P591o7aT43yglMmBO0SGHWKeC4YYxwO75ChU8KBFhC4TtwsnPZ0pYXiTWgyIELu07WvUvqRNKA74ILpJ4kJHNcNQCAk2DSOEiS5wi7dmduoASJwKv7REV9Dx/pCze4nEnZiGDVNAM/gWZQU69cIAbpYGmUXQDPzrjHQYiV5jGSIwA/lJybRpbTkvdMBl3+cp6rzCVtkLjLugAp7MI35iwRsTGZqVxjBhuWlhQzrmpcWJb3y+zuR5jOmeG2jKS/z6OX5uImyOwqgjeTZEigxXR7t1s5xD3UOYdcuKi2unEAi6sQWucxFR+X8FsDJYhBMGZVwq5IjeZNF0F5+J0OtbKaCrOiOtTOvkhoJC9c44kqAzmyBMhR5SAi8uJIrwvuUzJBr9PSj3Z8GEb7QJtn8aNumOEqQO2pTSZvoZ8nZyh5UGtC10ujya7t+5Neh/Bms/4xWSetcYBwwjbkbO3Ia3g8giScVzrwBUKDx7LRz0vTACcs4TUc7YsZEfznIU9MLVUq4mpzmYuE+ndACwpSZmQZ4e1oMJObiSZC1NndbOfztPjVMeY0CgDnuYvZTg463JyGoAsEkeUFrV3KCDToApOebpsKNasa6cfjJR6sm/24NRhOKBxsrWm/VRhADc9Dji77UtrY/x9P4CLIVDqKnJ3U7wq3lnEiF5rqfo/mSv2oNVty5CzA+9FWe8qu8zA704UmN6m+RzHKb6PWD8WMsYLfDqh+9aPr89wAEpq5mAA=="
}
