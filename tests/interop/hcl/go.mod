module hclpeer

go 1.27

// Weft reads HCL 1, as Consul does. hcl/v2 is another language.
require github.com/hashicorp/hcl v1.0.0
