"""What commands print: tables, figures and graphs."""
