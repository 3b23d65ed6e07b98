# The servers order it once a running gateway's listener names it.
Kind        = "acme-certificate"
Name        = "blog"
Hostnames   = ["blog.example.com"]
Directory   = "https://ca.example.com/acme/directory"
AcceptTerms = true
