{
  "tool": "https://github.com/kopia/kopia",
  "buildVersion": "0.23.1",
  "buildInfo": "-(unknown_revision)",
  "uniqueID": "7cWNVWmVWhWJyY7bCxaANSREOXcrxbchuIYfE27YSeU=",
  "keyAlgo": "scrypt-65536-8-1",
  "encryption": "AES256_GCM",
  "encryptedBlockFormat": "S2QmrlmebR0N8MOlmC5Dcbb9c//RCvLFIOZ7x0vDZz0atM5hjc75SyMyN+/KyQqgf2fvMWw0ZGAXiS6+g7ii9i+elt/mfjpqXcopFNAYkQkdJ8lJxAThaJcj0ZwmD886p7dTMjWnPbxi5e1/GnrJAulZ/xEn35JbgDR0bJ3Fw6OPaBQEgxKjcZSpo2+oDidETO7hv5noQqkE8fdYAt/gz1J3lGwYe4r/jj0+LitF4Akn+2Qp9km5p0qCNA62atc6XRWosC4P/savTC2UvpeGd8g6/5AZtOEIU7EnZk3Qo6eQD1AIRJRSshk57eHZ26iisX5NVbnVt+xI5XThf1istFpRR1Kw5dbI6pufUjnokba+Rbb9So+Kq4MkXXEemUmA3ODQDqrkGkJ5T64a96jGPjuen3j3jLdV4SVnIdYjop+z/678KEHJaZhxdHTecAjHyNVet99rKIkdvDu4ewVSHpjHBCyHiO/EXKpkhA1XvNMyX7l2dvTrjttJ+2JLHWa9NyjA56/tTFzFlV+S9sRPmEcbixI7K+OsDztqnZJg+tilB2HMKlw4O2lAA16luHHDqc1a78GQ65p0IziOarzuCmdmcUMnEi8CseHD706etatYDXznRnfiVg85wZYoyMG2fYMlId4lf3qZc4akilS7KR71PfImgEFJM6xRAeOXNqo2BkkbOAIR7gLGn01/vdGYZ1m0cK0m82KkCMZCGldrSyjsogJEw3ROk4l+k8TgsJCOpd7zsipRsNiKK80tM7lgKir6RHh+Sa0lI+y2FW1K0GfrWZHitgafPI1h8rlRWw=="
}
